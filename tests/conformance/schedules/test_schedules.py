"""Schedules on every broker: ticks, downtime, overlap, deployments, and changes at run time."""

import datetime as dt

import pytest

from dibs import BadName, BadOption, Cron, Every, Retry, UnknownSchedule
from dibs.brokers import connect
from dibs.tools.move.mover import Mover
from tests.schedules.stage import START, history, on, stage_fixture, stored  # noqa: F401
from tests.support.waiting import until

MINUTELY = Every(minutes=1)
EVERY_TICK = Every(minutes=1, catch_up="all", overlap=True)


def test_each_tick_becomes_one_job_however_many_workers_run(stage):
    app = stage.app(schedule=Every(minutes=1, overlap=True), keep=0)
    workers = [stage.start(app) for _ in range(3)]
    stage.until(lambda: stored(app))

    for number, worker in enumerate(workers, 1):
        stage.advance(minutes=1)
        stage.until(lambda: len(stored(app)["note"].ticks) == number)  # noqa: B023
        assert stage.drain(app, 1) == [f"note@2030-01-07T00:0{number}:00Z"]
        stage.until(lambda: stored(app)["note"].ticks[-1].status == "done")
        worker.close()

    assert stage.runs[0].tick == START + dt.timedelta(seconds=30)
    assert stage.runs[0].headers == {}
    assert history(app) == ["00:01 done", "00:02 done", "00:03 done"]
    assert app.schedules.get("note").last_success_at == stage.now


def test_two_weeks_of_missed_ticks_do_not_all_run(stage):
    app = stage.app()
    for catch_up in ("none", "last", "all"):
        app.schedules.declare(catch_up, Every(seconds=5, catch_up=catch_up, overlap=True), app.note.prepare())
    stage.tick(app)

    stage.tick(app, weeks=2, seconds=2)

    times = [START + dt.timedelta(weeks=2, seconds=-5 * back) for back in range(100)]
    expected = [f"all@{time:%FT%TZ}" for time in times] + ["last@2030-01-21T00:00:30Z"]
    assert sorted(stage.drain(app, 101)) == sorted(expected)
    assert history(app, "none") == ["00:00 missed"]
    assert app.control.dead() == []


def test_a_tick_during_a_deployment_runs_and_a_pause_survives_it(stage):
    def deploy():
        app = stage.app(schedule=Cron("1 0 * * *"))
        app.schedules.declare("paused", MINUTELY, app.note.prepare())
        return app

    old, new = deploy(), deploy()
    old.schedules.pause("paused")
    stage.tick(old)

    stage.tick(new, minutes=5)

    assert stage.drain(new, 1) == ["note@2030-01-07T00:01:00Z"]
    assert (new.schedules.get("paused").is_paused, new.schedules.get("paused").next_at) == (True, None)
    new.schedules.resume("paused")
    assert new.schedules.get("paused").next_at == START + dt.timedelta(minutes=5, seconds=30)


def test_a_deployment_that_changes_a_rule_keeps_the_overdue_tick_of_the_old_rule(stage):
    old, new = stage.app(schedule=Cron("1 0 * * *")), stage.app(schedule=Every(minutes=2))
    stage.tick(old)

    stage.tick(new, minutes=5)

    assert history(new) == ["00:01 waiting"]
    assert stage.drain(new, 1) == ["note@2030-01-07T00:01:00Z"]
    assert new.schedules.get("note").next_at == START + dt.timedelta(minutes=5, seconds=30)


def test_a_slow_job_does_not_pile_up(stage):
    app = stage.app(schedule=MINUTELY)
    stage.start(app)
    stage.until(lambda: stored(app))

    for count in (1, 2):
        stage.advance(minutes=1)
        stage.until(lambda: len(history(app)) == count)  # noqa: B023
    assert stage.drain(app, 1) == ["note@2030-01-07T00:01:00Z"]
    stage.until(lambda: stored(app)["note"].last_success)
    stage.advance(minutes=1)

    stage.until(lambda: len(history(app)) == 3)
    assert history(app) == ["00:01 done", "00:02 skipped", "00:03 waiting"]


def test_a_job_that_waits_for_its_retry_makes_ticks_skip(stage):
    app = stage.app()

    @app.task(name="late", schedule=MINUTELY)
    def late():
        raise Retry("no paper", delay=100)

    stage.tick(app)
    stage.tick(app, minutes=1)
    until(app.drain)

    stage.tick(app, minutes=1)

    assert history(app, "late") == ["00:01 waiting", "00:02 skipped"]
    until(lambda: "no paper" in (app.schedules.get("late").error or ""))


def test_a_deployment_changes_one_rule_and_removes_another(stage):
    old, new = stage.app(schedule=Every(hours=1)), stage.app(schedule=Every(minutes=10))
    old.schedules.declare("removed", MINUTELY, old.note.prepare())
    old_worker = stage.start(old)
    stage.until(lambda: len(stored(old)) == 2)

    stage.advance(seconds=1)
    stage.start(new)
    stage.until(lambda: old.schedules.get("note").rule == Every(minutes=10))
    assert stored(new)["removed"].is_active
    old_worker.close()
    stage.until(lambda: "removed" not in new.schedules)

    stage.advance(minutes=10)
    stage.until(lambda: history(new))
    assert stage.drain(new, 1) == ["note@2030-01-07T00:10:00Z"]


def test_a_schedule_sleeps_without_a_worker_and_ends_without_its_code(stage):
    app, other, without = stage.app(schedule=MINUTELY, queue="reports"), stage.app(), stage.app(queue="reports")
    stage.tick(app)

    stage.tick(other, minutes=3)
    asleep = other.schedules.get("note")
    stage.tick(app)
    caught_up = stage.drain(app, 1)
    stage.tick(without, minutes=3)

    assert (asleep.is_asleep, asleep.ticks, asleep.next_at) == (True, [], START + dt.timedelta(seconds=30))
    assert caught_up == ["note@2030-01-07T00:03:00Z"]
    assert (list(without.schedules), without.drain()) == ([], [])


def test_a_running_worker_without_schedules_runs_one_that_is_added(stage):
    worker, web = stage.app(tags="text"), stage.app(tags="text")
    web.on_enqueue(lambda headers: headers.update(tenant=7, none=None, nested={"list": [1.5, True]}))
    stage.start(worker)
    call = web.note.using(priority=7, expires=600, delay=45).prepare("hello")

    web.schedules.put("tenant 7 @ ü", MINUTELY, call)
    stage.advance(seconds=80)

    stage.until(lambda: history(web, "tenant 7 @ ü"))
    (job_id,) = stage.drain(worker, 1)
    (run,) = stage.runs
    assert job_id == "tenant 7 @ ü@2030-01-07T00:01:00Z"
    assert (run.priority, run.tags) == (7, {"text": "hello"})
    assert run.headers == {"tenant": 7, "none": None, "nested": {"list": [1.5, True]}}
    assert web.job(job_id).result(timeout=60) == "hello"
    until(lambda: [job.id for job in web.jobs(tags={"text": "hello"}).jobs] == [job_id])
    until(lambda: web.job(job_id).info().expires_at == stage.now + dt.timedelta(seconds=555))


def test_put_keeps_the_pause_the_ticks_and_for_the_same_rule_the_next_time(stage):
    app = stage.app()
    app.schedules.put("note", MINUTELY, app.note.prepare("a"))
    stage.tick(app, minutes=1)
    stage.advance(minutes=5)

    app.schedules.put("note", MINUTELY, app.note.prepare("b"))
    same = app.schedules.get("note")
    app.schedules.put("note", Cron("*/2 * * * *", zone="Europe/Berlin"), app.note.prepare())
    changed = app.schedules.get("note")
    app.schedules.pause("note")
    app.schedules.put("note", MINUTELY, app.note.prepare())

    assert (same.next_at.isoformat(), same.body) == (
        "2030-01-07T00:02:00+00:00",
        b'{"args":["b"],"kwargs":{},"names":["text"]}',
    )
    assert (changed.next_at.isoformat(), changed.zone) == ("2030-01-07T01:08:00+01:00", "Europe/Berlin")
    assert app.schedules.get("note").is_paused
    assert history(app) == ["00:01 waiting"]
    app.schedules.remove("note")
    assert list(app.schedules) == []
    assert stage.drain(app, 1) == ["note@2030-01-07T00:01:00Z"]


def test_drain_starts_no_tick_and_run_needs_no_worker(stage):
    app = stage.app(schedule=MINUTELY)

    job = app.schedules.run("note")
    stage.advance(minutes=1)

    assert stage.drain(app, 1) == [job.id]
    assert ("@" in job.id, stage.runs[0].tick) == (False, START)
    stage.tick(app)
    assert history(app) == ["00:00 done", "00:01 waiting"]
    assert [tick.is_manual for tick in app.schedules.get("note").ticks] == [False, True]


def test_the_broker_refuses_unknown_names_declared_names_and_too_many(stage, monkeypatch):
    monkeypatch.setattr("dibs.schedules.changes.MAX_SCHEDULES", 2)
    web = stage.app()
    schedules = web.schedules
    for command in (schedules.pause, schedules.resume, schedules.run, schedules.remove):
        with pytest.raises(UnknownSchedule, match="No schedule 'note'"):
            command("note")
    stage.start(stage.app(schedule=MINUTELY))
    stage.until(lambda: "note" in schedules)
    schedules.put("second", MINUTELY, web.note.prepare())

    with pytest.raises(BadName, match="declared in the code"):
        schedules.put("note", MINUTELY, web.note.prepare())
    with pytest.raises(BadName, match="declared in the code"):
        schedules.remove("note")
    with pytest.raises(BadOption, match="at most 2 schedules"):
        schedules.put("third", MINUTELY, web.note.prepare())
    schedules.put("second", Every(hours=1), web.note.prepare())

    assert [(each.name, each.is_declared) for each in schedules] == [("note", True), ("second", False)]


def test_a_schedule_whose_task_is_gone_or_changed_is_failing_and_stops_no_other(stage):
    old, new = stage.app(), stage.app()
    new.unknown_task_limit = 0
    new.task(name="changed")(lambda: None)
    for name in ("changed", "gone"):
        old.schedules.put(name, MINUTELY, old.task(name=name)(lambda number: None).prepare(1))
    old.schedules.put("note", MINUTELY, old.note.prepare())
    assert new.schedules.get("changed").error.startswith("bad-arguments")

    stage.tick(new, minutes=1)

    assert stage.drain(new, 1) == ["note@2030-01-07T00:01:00Z"]
    stage.tick(new, minutes=1)
    errors = {each.name: each.error and each.error.partition(":")[0] for each in old.schedules}
    assert errors == {"changed": "bad-arguments", "gone": "unknown-task", "note": None}
    assert history(old, "gone") == ["00:01 dead", "00:02 waiting"]


def test_a_clock_that_jumps_either_way_repeats_no_tick_and_silences_no_schedule(stage):
    app = stage.app(schedule=Every(minutes=1, overlap=True))
    stage.start(app)
    stage.until(lambda: stored(app))

    for jump in ({"minutes": 1}, {"minutes": -2}, {"minutes": 2}, {"days": 365}, {"days": -365}, {"minutes": 1}):
        stage.tick(app, **jump)
    stage.tick(app, days=365, minutes=-1)

    times = ["2030-01-07T00:01", "2030-01-07T00:02", "2031-01-07T00:00", "2031-01-07T00:01"]
    assert sorted(stage.drain(app, 4)) == [f"note@{time}:00Z" for time in times]


@on("sqlite", "postgres", "rabbitmq")
def test_two_namespaces_have_their_own_schedules_of_one_name(stage):
    base = getattr(stage.world, "namespace", "shop")
    first, second = (stage.app(stage.world.open(namespace=base + end), schedule=MINUTELY) for end in ("", "2"))
    for app, minutes in ((first, 0), (second, 0), (first, 1), (second, 0)):
        stage.tick(app, minutes=minutes)

    first.schedules.pause("note")

    for app in (second, first):
        assert history(app) == ["00:01 waiting"]
        (job_id,) = stage.drain(app, 1)
        assert job_id.startswith("note@2030-01-07T00:01:00Z")
        assert app.schedules.get("note").ticks[0].job_id == job_id
    assert not second.schedules.get("note").is_paused


def test_a_purged_job_does_not_block_its_schedule(stage):
    stage.search_quickly()
    app = stage.app(schedule=MINUTELY)
    stage.tick(app)
    stage.tick(app, minutes=1)
    assert app.control.purge("default") == 1
    app.note.enqueue()  # the queue is not empty

    stage.start(app)
    stage.until(lambda: history(app) == ["00:01 gone"])
    stage.tick(app, minutes=1)

    assert stage.drain(app, 2)[1:] == ["note@2030-01-07T00:02:00Z"]


def test_a_paused_queue_keeps_one_job_and_a_cancel_ends_only_that_tick(stage):
    app = stage.app(schedule=MINUTELY)
    app.control.pause("default")
    for minutes in (0, 1, 1):
        stage.tick(app, minutes=minutes)

    app.broker.cancel(["note@2030-01-07T00:01:00Z"])
    app.control.resume("default")
    until(lambda: app.drain() is not None and history(app)[0] == "00:01 cancelled")
    stage.tick(app, minutes=1)

    assert history(app) == ["00:01 cancelled", "00:02 skipped", "00:03 waiting"]
    assert stage.runs == []


def test_an_expired_tick_is_a_dead_letter_and_keeps_its_time_in_a_replay(stage):
    app = stage.app(schedule=Every(hours=1), expires=10)
    stage.tick(app)
    stage.tick(app, hours=1)
    stage.advance(seconds=11)
    until(app.drain)
    stage.tick(app)
    until(lambda: app.schedules.get("note").error)
    failing = app.schedules.get("note").error

    stage.advance(seconds=1)
    assert app.control.replay(all=True) == 1
    stage.advance(seconds=1)

    assert stage.drain(app, 1) == ["note@2030-01-07T01:00:00Z"]
    assert (failing.partition(":")[0], stage.runs[0].tick.hour) == ("expired", 1)
    until(lambda: history(app) == ["01:00 done"] and app.schedules.get("note").error is None)


@on("sqlite", "postgres", "rabbitmq")
def test_a_move_carries_schedules_pauses_and_last_ticks_there_and_back(stage, tmp_path):

    def move(origin, target):
        mover = Mover(origin.broker, target.broker, types={}, on_doubt=print, on_progress=lambda _: None)
        mover.run(["default"])
        return mover.tally.schedules

    here, there = (
        stage.app(schedule=EVERY_TICK),
        stage.app(connect(f"sqlite:///{tmp_path}/b.db"), schedule=EVERY_TICK),
    )
    for name in ("added", "paused"):
        here.schedules.put(name, MINUTELY, here.note.prepare())
    here.schedules.pause("paused")
    stage.tick(here)
    stage.tick(here, minutes=1)

    assert move(here, there) == ["added", "paused"]
    assert list(stored(here)) == ["note"]
    stage.tick(there, minutes=1)
    assert len(stage.drain(there, 3)) == 3
    assert move(there, here) == ["added", "paused"]
    stage.tick(here, minutes=1)

    assert history(here) == ["00:01 done", "00:02 done", "00:03 waiting"]
    assert history(here, "added") == ["00:01 done", "00:02 skipped", "00:03 waiting"]
    assert here.schedules.get("paused").is_paused
