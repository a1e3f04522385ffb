"""Schedules while several workers tick at once. The conformance suite holds their rules."""

import pytest

from dibs import Every
from dibs.brokers.postgres.consumer import worker_session
from dibs.brokers.postgres.tables.job_table import PostgresJobTable
from tests.brokers.postgres.gate_races import race_fixture  # noqa: F401
from tests.schedules.stage import history, on, stage_fixture, stored  # noqa: F401
from tests.support.waiting import receive

pytestmark = pytest.mark.parametrize("world", ["postgres"], indirect=True)


@pytest.fixture
def postgres_world(world):
    return world


@pytest.fixture
def app(race, stage):
    """Its jobs leave no id behind that would reveal a second tick."""
    return stage.app(schedule=Every(minutes=1, overlap=True), keep=0)


@pytest.fixture
def schedulers(app, stage):
    """Two schedulers, and a tick that is due."""
    made = [stage.start(app).scheduler for _ in range(2)]
    for each in made * 2:
        each.poll()
    stage.advance(minutes=1)
    return made


def test_a_worker_that_saw_a_due_tick_does_not_enqueue_it_after_another(stage, race, app, schedulers):
    slow, fast = schedulers

    with race.stopped(slow.poll, before="try_lock", of=PostgresJobTable) as polled:
        fast.poll()
        stage.drain(app, 1)
    polled.result()

    assert stage.drain(app, 0) == []
    assert history(app) == ["00:01 done"]


def test_a_worker_neither_waits_for_a_tick_in_progress_nor_repeats_it(stage, race, app, schedulers):
    frozen, other = schedulers

    with race.stopped(frozen.poll, before="make_durable") as polled:
        other.poll()
        assert not polled.done()
    polled.result()
    other.poll()

    assert stage.drain(app, 1) == ["note@2030-01-07T00:01:00Z"]
    assert history(app) == ["00:01 done"]


def test_a_pause_during_a_tick_loses_neither(stage, race, app, schedulers):
    with race.stopped(schedulers[0].poll, before="make_durable"):
        paused = race.blocked(lambda: app.schedules.pause("note"))
    paused.result()

    assert (app.schedules.get("note").is_paused, history(app)) == (True, ["00:01 waiting"])


def test_the_end_of_a_job_during_the_next_tick_loses_neither(stage, race, app, schedulers):
    schedulers[0].poll()
    stage.advance(minutes=1)

    with race.stopped(schedulers[0].poll, before="make_durable"):
        drained = race.blocked(lambda: stage.drain(app, 2))

    assert drained.result() == ["note@2030-01-07T00:01:00Z", "note@2030-01-07T00:02:00Z"]
    assert history(app) == ["00:01 done", "00:02 done"]


def test_two_namespaces_that_tick_at_once_get_different_ids(stage, race):
    apps = [stage.app(stage.world.open(namespace=name), schedule=Every(minutes=1)) for name in ("shop", "blog")]
    workers = [stage.start(app) for app in apps]
    first, second = (worker.scheduler for worker in workers)
    first.poll(), second.poll()
    stage.advance(minutes=1)

    with race.stopped(first.poll, before="make_durable") as won:
        lost = race.blocked(second.poll)
    won.result(), lost.result()
    second.poll()

    assert not any(worker.consumer.faults.has_any for worker in workers)
    assert [stage.drain(app, 1) for app in apps] == [["note@2030-01-07T00:01:00Z"], ["note@2030-01-07T00:01:00Z.2"]]
    assert [history(app) for app in apps] == [["00:01 done"]] * 2


def test_a_duplicate_key_that_repeats_is_reported(stage, app):
    worker = stage.start(app)
    worker.scheduler.poll()
    app.note.enqueue()
    stage.world.sql("CREATE UNIQUE INDEX ON dibs.dibs_calls (task)")

    stage.advance(minutes=1)

    stage.until(lambda: worker.consumer.faults.has_rejection)


def test_a_tick_that_gets_no_lock_stops_no_other_job_and_no_other_schedule(stage, monkeypatch, caplog):
    monkeypatch.setattr(worker_session, "_LOCK_TIMEOUT", 0.2)
    app = stage.app(schedule=Every(minutes=1), unique=True)
    app.task(name="other", schedule=Every(minutes=1))(lambda: None)
    worker = stage.start(app)
    worker.scheduler.poll()
    with stage.world.connect() as holder:
        holder.execute("BEGIN")
        holder.execute("SELECT pg_advisory_xact_lock('dibs.dibs_merges'::regclass::int, generate_series(0, 255))")
        stage.advance(minutes=1)

        stage.until(lambda: history(app, "other"))

        assert [each.message.task for each in receive(worker.consumer, 1)] == ["other"]
        assert (history(app), worker.consumer.faults.has_any) == ([], False)
    stage.until(lambda: history(app) == ["00:01 waiting"])
    assert caplog.text.count("A tick waits for a lock that another client holds. schedule='note'") == 1
