"""`app.schedules` and the rules that all brokers share, without a server."""

import asyncio
import datetime as dt
import sqlite3
from contextlib import closing

import pytest
from msgspec.structs import replace

from dibs import (
    BadName,
    BadOption,
    BadTask,
    BrokerBusy,
    Cron,
    Dead,
    Dibs,
    Every,
    MessageTooLarge,
    UnknownQueue,
    UnknownSchedule,
)
from dibs.process.deadlines import within
from dibs.schedules.changes import Put
from tests.schedules.stage import START, history, on, stage_fixture, stored  # noqa: F401

MINUTELY = Every(minutes=1)


@on("memory")
@pytest.mark.parametrize("method", ["declare", "put"])
@pytest.mark.parametrize(
    ("wrong", "error", "text"),
    [
        ({"name": ""}, BadName, "1 to 170"),
        ({"name": "ü" * 86}, BadName, "172 bytes"),
        ({"name": "a\n"}, BadName, "control"),
        ({"name": 7}, BadName, "must be a str"),
        ({"name": "note"}, BadName, "declared"),
        ({"rule": "0 3 * * *"}, BadOption, r'Write Cron\("0 3'),
        ({"rule": dt.timedelta(minutes=5)}, BadOption, r"Every\(minutes=5\)"),
        ({"call": lambda task: task}, BadOption, r"task.prepare\(7\), not a Task"),
        ({"call": lambda task: task.using(id="x").prepare()}, BadOption, "fixed id="),
        ({"call": lambda task: task.using(at=START).prepare()}, BadOption, "fixed at="),
        ({"call": lambda task: task.using(expires=START).prepare()}, BadOption, "fixed expires="),
        ({"call": lambda task: task.prepare("x" * 17_000)}, MessageTooLarge, "16,384"),
    ],
)
def test_bad_input_is_an_error_where_it_is_written(stage, method, wrong, error, text):
    app = stage.app(schedule=MINUTELY)
    given = {"name": "new", "rule": MINUTELY, "call": lambda task: task.prepare()} | wrong

    with pytest.raises(error, match=text):
        getattr(app.schedules, method)(given["name"], given["rule"], given["call"](app.note))

    assert [each.name for each in app.schedules] == ["note"]


def test_schedule_needs_a_rule_and_a_task_without_required_parameters():
    app = Dibs("memory://")

    with pytest.raises(BadTask, match=r'declare\("NAME", Every\(minutes=1\), fetch.prepare'):
        app.task(name="shop.fetch", schedule=MINUTELY)(lambda *, region: None)
    with pytest.raises(BadOption, match="is not a rule"):
        app.task(name="shop.fetch", schedule=60)(lambda: None)

    assert not app.tasks


def test_declaring_opens_no_broker_and_allows_forward_references(tmp_path):
    app = Dibs(f"sqlite:///{tmp_path}/dibs.db")

    @app.task(name="report", schedule=MINUTELY)
    def report() -> "DefinedLater": ...  # noqa: F821

    assert list(tmp_path.iterdir()) == []


@on("memory")
def test_a_queue_that_the_app_lacks_is_refused_by_put_and_at_a_workers_start(stage):
    app = stage.app()
    call = app.note.using(queue="typo").prepare()
    app.schedules.declare("declared", MINUTELY, call)

    with pytest.raises(UnknownQueue):
        app.schedules.put("added", MINUTELY, call)
    with pytest.raises(UnknownQueue):
        stage.start(app)


@on("sqlite")
def test_a_declaration_beyond_the_limit_is_logged_and_stops_no_other(stage, monkeypatch, caplog):
    monkeypatch.setattr("dibs.schedules.changes.MAX_SCHEDULES", 1)
    app = stage.app(schedule=MINUTELY)
    with pytest.raises(BadOption, match="at most 1 "):
        app.schedules.declare("second", MINUTELY, app.note.prepare())
    app.schedules.put("added", MINUTELY, app.note.prepare())

    stage.tick(app, minutes=1)

    assert stage.drain(app, 1) == ["added@2030-01-07T00:01:00Z"]
    assert "Cannot add schedule 'note'" in caplog.text


@on("memory", "sqlite")
def test_a_weekly_interval_ticks_although_workers_restart_daily(stage):
    app = stage.app(schedule=Every(weeks=1))

    for _ in range(8):
        stage.tick(app, days=1)

    assert stage.drain(app, 1) == ["note@2030-01-10T00:00:00Z"]


@on("memory")
@pytest.mark.parametrize(("day", "time"), [("2030-03-31", "01:00"), ("2030-10-27", "00:30")])
def test_half_past_two_ticks_once_when_clocks_change(stage, day, time):
    stage.now = dt.datetime.fromisoformat(f"{day}T00:00Z")
    app = stage.app(schedule=Cron("30 2 * * *", zone="Europe/Berlin", catch_up="all", overlap=True))

    for _ in range(24):
        stage.tick(app, minutes=10)

    assert stage.drain(app, 1) == [f"note@{day}T{time}:00Z"]


@on("memory")
@pytest.mark.parametrize(
    ("options", "statuses"),
    [
        ({"overlap": True}, ["waiting"] * 3),
        ({"overlap": True, "catch_up": "none"}, ["waiting"] * 3),
        ({}, ["skipped", "skipped", "waiting"]),
    ],
)
def test_a_stall_of_running_workers_is_not_downtime(stage, options, statuses):
    app = stage.app(schedule=Every(seconds=10, **options))
    stage.start(app).scheduler.poll()

    stage.tick(app, seconds=35)

    assert [each.split()[1] for each in history(app)] == statuses


@on("memory")
def test_a_delay_postpones_the_job_and_keeps_its_tick(stage):
    app = stage.app()
    app.schedules.put("note", MINUTELY, app.note.using(delay=100).prepare())

    stage.tick(app, seconds=129)
    assert history(app) == []
    stage.tick(app, seconds=1)

    assert stage.drain(app, 1) == ["note@2030-01-07T00:01:00Z"]


@on("memory", "sqlite")
def test_the_backoff_is_capped_and_a_job_that_always_fails_triggers_on_dead(stage):
    app, deaths = stage.app(retries=12, private=True), []
    app.on_dead(name="report")(lambda dead: deaths.append(dead.id))
    app.schedules.put("note", Every(seconds=1.5), app.note.prepare("fail"))
    outcomes = []

    for _ in range(13):
        stage.tick(app, seconds=1.5)
        outcomes += app.drain()

    assert all(outcome.delay <= 1.5 for outcome in outcomes[:12])
    assert isinstance(outcomes[12], Dead)
    assert deaths == ["note@2030-01-07T00:00:31.500Z"]
    schedule = app.schedules.get("note")
    assert [tick.status for tick in schedule.ticks] == ["skipped"] * 10 + ["dead"]
    assert (schedule.error, schedule.body) == ("failed", None)


@on("memory")
def test_a_declared_schedule_has_only_the_headers_of_its_call(stage):
    app = stage.app()
    app.on_enqueue(lambda headers: headers.update(tenant=7))
    call = app.note.using(headers={"region": "eu"}).prepare()
    app.schedules.declare("note", MINUTELY, call)

    app.schedules.run("note")
    app.enqueue_many([call])
    app.drain()

    assert [run.headers for run in stage.runs] == [{"region": "eu"}, {"region": "eu", "tenant": 7}]
    assert [run.tick for run in stage.runs] == [START, None]


@on("memory", "sqlite")
def test_the_older_rule_returns_when_the_newer_worker_stops(stage):
    old = stage.app(schedule=MINUTELY)
    stage.start(old).scheduler.poll()

    stage.tick(stage.app(schedule=Every(hours=1)), seconds=1)

    assert old.schedules.get("note").rule == Every(hours=1)
    stage.until(lambda: old.schedules.get("note").rule == MINUTELY)


@on("memory")
def test_delayed_ticks_survive_two_changes_of_the_rule(stage):
    for minutes in (1, 2, 60):
        app, rule = stage.app(), Every(minutes=minutes, catch_up="all", overlap=True)
        app.schedules.declare("note", rule, app.note.using(delay=600).prepare())
        stage.tick(app)
        stage.advance(minutes=2)
    assert app.schedules.get("note").next_at == START + dt.timedelta(seconds=30)

    stage.tick(app, minutes=70)

    assert [each.split()[0] for each in history(app)] == ["00:01", "00:02", "00:04", "01:00"]


@on("memory")
def test_a_schedule_that_changes_its_queue_keeps_its_pause(stage):
    stage.app(schedule=MINUTELY).schedules.pause("note")
    new = stage.app(schedule=MINUTELY, queue="reports")

    stage.tick(new, queues=["default"])
    stage.tick(new, queues=["reports"])

    assert [(each.queue, each.is_paused) for each in new.schedules] == [("reports", True)]


@on("memory")
def test_the_async_forms(stage):
    app = stage.app()

    async def use(schedules):
        await schedules.aput("a", MINUTELY, app.note.prepare())
        await schedules.apause("a")
        assert (await schedules.aget("a")).is_paused
        await schedules.aresume("a")
        job = await schedules.arun("a")
        assert [(each.is_paused, each.ticks[0].job_id) async for each in schedules] == [(False, job.id)]
        await schedules.aremove("a")

    asyncio.run(use(app.schedules))

    assert app.schedules.get("a") is None


@on("sqlite")
def test_an_unknown_zone_and_a_damaged_row_stop_no_other_schedule(stage, caplog):
    app = stage.app()
    for name in ("damaged", "note", "zone"):
        app.schedules.put(name, MINUTELY, app.note.prepare())
    definition = replace(stored(app)["zone"].definition, times=("* * * * *", "Mars/Olympus"))
    app.broker.schedules.change([Put("zone", definition, 0)])
    with closing(sqlite3.connect(app.broker.location)) as connection, connection:
        connection.execute("UPDATE dibs_schedules SET record = '[' WHERE schedule = 'damaged'")

    stage.tick(app, minutes=1)

    assert stage.drain(app, 1) == ["note@2030-01-07T00:01:00Z"]
    assert "Mars/Olympus" in app.schedules.get("zone").error
    assert "schedule='damaged'" in caplog.text


@on("sqlite")
def test_a_worker_that_cannot_get_the_lock_does_not_tick(stage, monkeypatch):
    monkeypatch.setattr("dibs.brokers.sqlite.consumer.worker_session._TIMEOUT", 0.05)
    app = stage.app(schedule=MINUTELY)
    scheduler = stage.start(app).scheduler
    scheduler.poll()
    stage.advance(minutes=1)

    with closing(sqlite3.connect(app.broker.location)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        with pytest.raises(BrokerBusy):
            scheduler.poll()
        with pytest.raises(BrokerBusy, match="open transaction"):
            within(0, lambda: app.schedules.pause("note"))
        assert history(app) == []
    scheduler.poll()

    assert history(app) == ["00:01 waiting"]


@pytest.mark.parametrize("command", ["pause", "resume", "run", "remove"])
def test_a_short_name_gets_the_declared_name_as_a_suggestion(command):
    app = Dibs("memory://")
    app.task(name="shop.report", schedule=Every(hours=1))(lambda: None)

    with pytest.raises(UnknownSchedule, match=r"No schedule 'report'\. Did you mean 'shop\.report'\?"):
        getattr(app.schedules, command)("report")
