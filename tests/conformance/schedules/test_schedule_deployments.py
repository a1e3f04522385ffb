"""Schedules follow the code of a deployment, and one that stands still says so."""

from contextlib import nullcontext

import pytest

from dibs import Checkpoint, Cron, Every, Header, Limit
from dibs.ledger.snapshot import ExecutorInfo, Running
from dibs.model.headers import ORIGIN
from dibs.model.keys import read_keys
from dibs.outcome import Done
from tests.conformance.saving import save
from tests.schedules.stage import history, on, snapshot, stage_fixture, stored  # noqa: F401
from tests.support.stored_schedules import record, store
from tests.support.waiting import receive, until
from tests.tools.doctor.looking import found, look

pytestmark = pytest.mark.rules

MINUTELY = Every(minutes=1)
FIRST, SECOND = "note@2030-01-07T00:01:00Z", "note@2030-01-07T00:02:00Z"


def long_import(*, last: Checkpoint[int] = Checkpoint(0)):
    return last.value


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING" and "schedule=" in each.msg]


def test_a_tick_has_the_tasks_present_options_except_those_of_its_call(stage):
    old = stage.app(priority=1, keep=60, expires=3600)
    new = stage.app(queue="reports", priority=8, keep=120, expires=600, private=True)
    old.schedules.put("note", MINUTELY, old.note.prepare())
    old.schedules.put("own", MINUTELY, old.note.using(queue="default", priority=1, expires=90).prepare())
    consumer = stage.start(new, queues=["default", "reports"]).consumer

    stage.advance(minutes=1)
    stage.until(lambda: history(new) and history(new, "own"))

    jobs = []
    for _ in range(2):
        (delivery,) = receive(consumer, 1)
        jobs.append(job := delivery.message)
        consumer.settle([(delivery, Done())])
        assert ORIGIN not in job.headers
    now = round(stage.now.timestamp() * 1000)
    assert sorted((job.queue, job.priority, job.expires - now, job.keep, job.is_private) for job in jobs) == [
        ("default", 1, 90_000, 120, True),
        ("reports", 8, 600_000, 120, True),
    ]


def test_a_run_by_hand_and_the_listing_follow_the_app_without_a_worker(stage):
    old, new = stage.app(), stage.app(queue="reports", private=True)
    old.schedules.put("note", MINUTELY, old.note.prepare("secret"))

    listed, job = new.schedules.get("note"), new.schedules.run("note")

    assert (listed.queue, listed.body) == ("reports", None)
    assert stage.drain(new, 1) == [job.id]


def test_a_tick_gets_the_present_tags_and_keys_and_keeps_those_of_its_call(stage):
    old, new = stage.app(limit=Limit("old", running=1)), stage.app(tags="text", unique="text")
    old.schedules.put("note", MINUTELY, old.note.using(tags={"tenant": 7}).prepare("hello"))

    stage.tick(new, minutes=1)

    assert read_keys(stored(new)["note"].definition.template.headers) is None
    assert stage.drain(new, 1) == [FIRST]
    assert stage.runs[0].tags == {"tenant": "7", "text": "hello"}


def test_a_tick_waits_for_a_limit_that_its_task_has_gained(stage):
    old, new = stage.app(), stage.app(limit=Limit("api", running=1).by(Header("tenant")), tags=Header("tenant"))
    old.schedules.put("note", MINUTELY, old.note.using(headers={"tenant": 7}).prepare())
    stage.tick(new, minutes=1)
    reports = []
    new.around(lambda _: reports.append(new.broker.gate.report()) or nullcontext())

    assert stage.drain(new, 1) == [FIRST]

    assert stage.runs[0].tags == {"tenant": "7"}
    assert [(limit.name, limit.tasks, limit.late_tasks) for limit in reports[0].limits] == [("api", ["note"], [])]


def test_a_job_in_a_queue_that_a_deployment_left_behind_holds_no_tick_back(stage, caplog):
    old, new = stage.app(schedule=MINUTELY), stage.app(schedule=MINUTELY, queue="reports")
    old.schedules.put("stored", MINUTELY, old.note.prepare())
    stage.tick(old)
    stage.tick(old, minutes=1)

    stage.tick(new, minutes=1)

    assert sorted(stage.drain(new, 2)) == [SECOND, SECOND.replace("note", "stored")]
    assert len([line for line in warnings(caplog) if "queue='default'" in line]) == 2
    assert sorted(stage.drain(old, 2)) == [FIRST, FIRST.replace("note", "stored")]


def test_a_job_that_still_runs_in_the_old_queue_makes_the_tick_skip(stage):
    old, new = stage.app(schedule=MINUTELY), stage.app(schedule=MINUTELY, queue="reports")
    stage.tick(old)
    stage.tick(old, minutes=1)
    stopping = stage.start(old)
    assert len(receive(stopping.consumer, 1)) == 1
    running = Running(id=FIRST, task="note", queue="default", attempt=1, since=0)
    executor = ExecutorInfo(pid=1, started=0, memory_bytes=0, finished=0, state="ready", running=[running], held=1)
    stopping.consumer.show(snapshot(["default"], executors=[executor]))
    stage.stop_ticking(stopping)

    stage.tick(new, minutes=1)

    assert [tick.status for tick in stored(new)["note"].ticks] == ["waiting", "skipped"]


def test_a_renamed_task_is_reported_and_its_old_job_holds_no_tick_back(stage, caplog):
    old, new = stage.app(), stage.app()
    old.schedules.put("note", MINUTELY, old.task(name="former")(lambda: None).prepare())

    stage.tick(new, minutes=1)
    renamed = old.schedules.get("note")
    new.schedules.put("note", MINUTELY, new.note.prepare())
    stage.tick(new, minutes=1)

    assert (renamed.status, renamed.error.partition(":")[0]) == ("failing", "unknown-task")
    assert "has task 'former'" in warnings(caplog)[0]
    assert stage.drain(new, 1) == [SECOND]


def test_an_unserved_queue_is_reported_once_and_gets_only_one_job(stage, caplog):
    app = stage.app(queue="reports")
    app.queue("mail")
    app.schedules.put("note", MINUTELY, app.note.prepare())

    for _ in range(2):
        stage.tick(app, queues=["mail"], minutes=1)

    assert history(app) == ["00:01 waiting", "00:02 skipped"]
    assert app.schedules.get("note").error.startswith("unserved: No running worker consumes queue 'reports'")
    assert len(warnings(caplog)) == 1
    assert stage.drain(app, 1) == [FIRST]
    until(lambda: app.schedules.get("note").status == "active")


def test_a_job_that_does_not_end_is_reported_once_after_five_skipped_ticks(stage, caplog):
    app = stage.app(schedule=MINUTELY)
    stage.start(app)
    stage.until(lambda: stored(app))
    statuses = []

    for count in range(1, 9):
        stage.advance(minutes=1)
        stage.until(lambda: len(stored(app)["note"].ticks) == count)  # noqa: B023
        statuses.append(app.schedules.get("note").status)

    assert statuses == ["active"] * 5 + ["failing"] * 3
    (line,) = warnings(caplog)
    assert f"job {FIRST} has not ended. Resume its queue or its task" in line
    assert stage.drain(app, 1) == [FIRST]
    until(lambda: app.schedules.get("note").error is None)


@pytest.mark.parametrize("is_private", [False, True])
def test_a_job_is_reported_only_after_five_ticks_without_a_new_checkpoint(stage, caplog, is_private):
    app = stage.app()
    app.task(name="long", schedule=MINUTELY, private=is_private)(long_import)
    consumer = stage.start(app).consumer
    stage.until(lambda: stored(app))

    def tick():
        before = stored(app)["long"].ticks
        stage.advance(minutes=1)
        stage.until(lambda: stored(app)["long"].ticks != before)
        return app.schedules.get("long").status

    def is_active_after_a_save():
        nonlocal delivery
        delivery = save(consumer, delivery, last=len(stored(app)["long"].ticks))
        return tick() == "active"

    tick()
    (delivery,) = receive(consumer, 1)
    running = Running(id=delivery.message.id, task="long", queue="default", attempt=1, since=0)
    executor = ExecutorInfo(pid=1, started=0, memory_bytes=0, finished=0, state="ready", running=[running], held=1)
    consumer.show(snapshot(["default"], executors=[executor]))

    assert all(is_active_after_a_save() for _ in range(7))
    assert warnings(caplog) == []
    assert [tick() for _ in range(7)][::6] == ["active", "failing"]
    until(is_active_after_a_save)
    assert bool(app.job(delivery.message.id).info().checkpoints) != is_private


@on("sqlite")
def test_the_doctor_names_the_job_that_made_an_hourly_schedule_skip_once(stage):
    app = stage.app(schedule=Every(hours=1))
    for hours in (0, 1, 1):
        stage.tick(app, hours=hours)

    finding = found(look(stage.world.url))["schedule-failing"]

    assert "job note@2030-01-07T01:00:00Z has not ended" in finding.why


def test_ticks_that_keep_merging_into_another_job_are_reported(stage, caplog):
    app = stage.app(schedule=Every(hours=1), unique=True)
    app.control.pause("default")
    app.note.enqueue()
    stage.start(app).consumer.declare_limits({})
    stage.until(lambda: stored(app))

    for count in (1, 2):
        stage.advance(hours=1)
        stage.until(lambda: [tick.status for tick in stored(app)["note"].ticks] == ["skipped"] * count)  # noqa: B023

    assert "same unique key" in app.schedules.get("note").error
    until(lambda: len(warnings(caplog)) == 1)


def test_a_declared_schedule_whose_queue_has_no_worker_is_stored_asleep_and_logged_once(stage, caplog):
    old, new = stage.app(schedule=MINUTELY), stage.app(schedule=MINUTELY, queue="reports")
    new.queue("default")
    new.schedules.declare("added", MINUTELY, new.note.prepare())
    stage.tick(old)

    for _ in range(2):
        stage.tick(new, queues=["default"], minutes=1)

    listed = [(each.name, each.queue, each.is_asleep, each.ticks) for each in old.schedules]
    assert listed == [("added", "reports", True, []), ("note", "reports", True, [])]
    assert len([line for line in warnings(caplog) if "queue='reports'" in line]) == 2


def test_a_pause_outlives_the_worker_that_declares_the_schedule(stage):
    declaring, other = stage.app(schedule=MINUTELY), stage.app()
    stage.tick(declaring)
    other.schedules.pause("note")

    stage.tick(other, minutes=1)
    stage.tick(declaring, minutes=1)

    assert (other.schedules.get("note").status, history(other)) == ("paused", [])
    other.schedules.resume("note")
    stage.tick(other)
    assert "note" not in other.schedules


@on("memory")
def test_sleep_missed_ticks_and_an_unknown_zone_are_logged_once(stage, caplog):
    app, other = stage.app(schedule=Every(hours=1, catch_up="none"), queue="reports"), stage.app()
    store(app, record("mars", times=("* * * * *", "Mars/Olympus")))

    for worker in (app, other, other, app, app):
        stage.tick(worker, minutes=20)

    unknown, asleep, missed = warnings(caplog)
    assert ("Mars/Olympus" in unknown, "sleeps" in asleep, "missed ticks" in missed) == (True, True, True)


def test_a_removed_task_is_reported_before_its_next_tick_until_a_worker_has_it(stage):
    old, new = stage.app(), stage.app()
    old.schedules.put("note", MINUTELY, old.task(name="former")(lambda: None).prepare())
    assert new.schedules.get("note").status == "active"  # without a worker, it may be another program's task

    stage.start(new)
    stage.until(lambda: new.schedules.get("note").status == "failing")

    assert new.schedules.get("note").error.startswith("unknown-task: No worker of queue 'default' has task 'former'")
    assert history(new) == []
    stage.start(old)
    stage.until(lambda: new.schedules.get("note").status == "active")


@on("sqlite")
def test_a_task_that_moved_to_another_workers_queue_is_not_reported_as_removed(stage):
    old, new, other = stage.app(), stage.app(), stage.app()
    old.schedules.put("note", MINUTELY, old.task(name="report")(lambda: None).prepare())
    new.task(name="report", queue="reports")(lambda: None)

    workers = [stage.start(other), stage.start(new, queues=["reports"])]
    stage.until(lambda: all(worker.scheduler.is_caught_up for worker in workers))

    assert other.schedules.get("note").error is None


def test_a_schedule_that_is_silent_after_the_clock_was_set_back_says_so(stage):
    app = stage.app()
    app.schedules.put("note", MINUTELY, app.note.prepare())
    app.schedules.put("daily", Cron("0 12 * * *"), app.note.prepare())
    stage.tick(app, minutes=1)

    stage.tick(app, minutes=-5)

    assert [each.status for each in app.schedules] == ["active", "failing"]
    assert app.schedules.get("note").error.startswith("clock: No tick before 2030-01-07 00:02:00 UTC")
    stage.advance(minutes=5)
    assert app.schedules.get("note").status == "active"
