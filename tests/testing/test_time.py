"""The sandbox's clock: delays, retries, expiry and ticks."""

import math
from datetime import UTC, datetime, timedelta

import pytest

from dibs import Backoff, BadOption, Cron, Dibs, Done, Every, UsageError, current_job
from dibs.testing import Sandbox


def test_a_delay_ends_exactly_on_time(sandbox, double):
    double.using(delay=60).enqueue(1)

    assert sandbox.assert_enqueued(double).due_at == sandbox.now + timedelta(minutes=1)
    assert sandbox.advance(59.999) == []
    assert sandbox.advance(0.001) == [Done(b"2")]


def test_a_time_from_the_real_clock_is_reached_and_that_clock_returns(double):
    with Sandbox() as sandbox:
        double.using(at=datetime.now(UTC) + timedelta(days=1)).enqueue(1)
        assert sandbox.advance(timedelta(days=1)) == [Done(b"2")]

    assert double.enqueue(1).info().enqueued_at <= datetime.now(UTC)


def test_one_advance_reaches_all_retries_and_the_death(sandbox, app):
    seconds = []
    app.on_dead(name="report")(lambda dead: seconds.append(dead.died_at))

    @app.task(name="broken", retries=2, backoff=Backoff(first=10, jitter=False))
    def broken():
        seconds.append(sandbox.now.second)
        raise OSError

    broken.enqueue()
    sandbox.advance(3600)

    assert seconds == [0, 10, 30, datetime(2024, 1, 1, 0, 0, 30, tzinfo=UTC)]
    assert [(job.task, job.status) for job in sandbox.enqueued()] == [("broken", "dead"), ("report", "done")]


@pytest.mark.parametrize("unique", [False, True])
def test_a_job_expires_during_downtime(sandbox, app, unique):
    app.task(name="late", expires=60, unique=unique)(lambda: None).enqueue()

    assert sandbox.advance(61, run=False) == []
    assert [outcome.reason for outcome in sandbox.drain()] == ["expired"]


def test_a_paused_queue_does_not_stop_the_clock(sandbox, app, double):
    job = double.using(delay=5).enqueue(1)
    app.control.pause(job.queue)

    assert sandbox.advance(60) == []
    assert job.status() == "ready"


@pytest.mark.parametrize("value", [-1, math.nan, math.inf, "1h", None, timedelta.max, datetime(2030, 1, 1)])  # noqa: DTZ001
def test_invalid_times_are_refused(sandbox, value):
    with pytest.raises(BadOption, match="advance"):
        sandbox.advance(value)
    with pytest.raises(BadOption, match="time zone"):
        sandbox.now = value


def test_each_tick_of_an_unused_app_runs_at_its_time(app, sandbox):
    ticks = []
    app.task(name="report", schedule=Cron("0 3 * * *"))(lambda: ticks.append((current_job().tick, sandbox.now)))

    sandbox.advance(timedelta(hours=3))
    sandbox.advance(timedelta(days=2))

    assert ticks == [(datetime(2024, 1, day, 3, tzinfo=UTC),) * 2 for day in (1, 2, 3)]


def test_a_schedule_that_a_job_adds_ticks(sandbox, app, double):
    subscribe = app.task(name="subscribe")(lambda: app.schedules.put("digest", Every(minutes=5), double.prepare(7)))
    subscribe.using(delay=1801).enqueue()

    sandbox.advance(3600)

    assert [job.arguments for job in sandbox.enqueued(double)] == [{"number": 7}] * 6


@pytest.mark.parametrize(("catch_up", "count"), [("none", 0), ("last", 1), ("all", 3)])
def test_a_schedule_catches_up_after_downtime(sandbox, app, double, catch_up, count):
    app.schedules.declare("often", Every(minutes=1, catch_up=catch_up, overlap=True), double.prepare(1))

    sandbox.advance(190, run=False)

    assert [job.status for job in sandbox.enqueued()] == ["ready"] * count


def test_the_apps_that_a_factory_left_behind_do_not_tick(sandbox):
    def create(name, result):
        return Dibs().task(name=name, schedule=Every(minutes=1))(lambda: result)

    create("garbage", 0)
    _alive = create("tick", 1), create("tick", 2)

    assert sandbox.advance(60) == [Done(b"2")]


@pytest.mark.parametrize("rounding", [{}, {"minute": 0, "second": 0, "microsecond": 0}], ids=["exact", "full hour"])
def test_a_job_that_books_itself_by_the_real_clock_ends_with_an_explanation(app, rounding):
    runs = []

    @app.task(name="remind")
    def remind():
        runs.append(1)
        if len(runs) < 1000:
            remind.using(at=datetime.now(UTC).replace(**rounding) + timedelta(hours=1)).enqueue()

    with Sandbox(failures="ignore") as sandbox:
        remind.enqueue()

        with pytest.raises(UsageError, match=r"Task remind .* not datetime.now\(\)"):
            sandbox.advance(timedelta(hours=3))


def test_many_jobs_that_one_job_books_by_the_real_clock_all_run(app, double):
    later = double.using(at=datetime.now(UTC) + timedelta(hours=1))
    book = app.task(name="book")(lambda: [later.enqueue(number).id for number in range(150)])

    with Sandbox(failures="raise") as sandbox:
        book.using(delay=7200).enqueue()

        assert len(sandbox.advance(7200)) == 151


def test_a_job_that_books_itself_by_the_clock_of_the_sandbox_runs_at_each_time(app):
    @app.task(name="remind")
    def remind():
        remind.using(at=sandbox.now + timedelta(hours=1)).enqueue()

    with Sandbox(failures="raise") as sandbox:
        remind.enqueue()

        assert len(sandbox.advance(timedelta(hours=150))) == 151
