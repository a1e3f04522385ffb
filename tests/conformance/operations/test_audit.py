"""`app.control.audit`: one record per action of an operator, on every broker."""

import asyncio
import datetime as dt
import getpass
import json
import socket
from contextlib import closing
from types import SimpleNamespace

import pytest

from dibs import BadOption, BrokerBusy, Dibs, Every, UnknownQueue
from dibs.client.deferred import DeferredBroker
from dibs.ledger.audit import KEEP, AuditRecord
from dibs.model.message import now_ms
from dibs.operations.actions import audit
from dibs.operations.limits import reset_limit, set_limit
from tests.conformance.asking import drain_until, found
from tests.support.waiting import until


@pytest.fixture
def local():
    with closing(Dibs("memory://")) as app:
        yield app


def actions(app, **options):
    return [(each.action, each.targets, each.count, each.details) for each in reversed(app.control.audit(**options))]


def moment(ms):
    return dt.datetime.fromtimestamp(0, dt.UTC) + dt.timedelta(milliseconds=ms)


def test_each_call_of_control_leaves_one_record(app, monkeypatch):
    @app.task(name="parse", retries=0, tags="text")
    def parse(text):
        json.loads(text)

    @app.task(name="other", queue="other")
    def other(): ...

    monkeypatch.delenv("SUDO_USER", raising=False)
    jobs = [parse.enqueue("secret"), parse.using(queue="other").enqueue("secret"), parse.enqueue("")]
    drain_until(app, "dead", *jobs)

    app.control.drop(jobs[2].id)
    app.control.replay(task="parse", tags={"text": "secret"})
    app.control.replay(all=True)
    app.control.pause("other")
    asyncio.run(app.control.aresume("other"))
    until(lambda: app.control.purge("other") == 1)

    assert actions(app) == [
        ("drop", ("default",), 1, f"job {jobs[2].id}"),
        ("replay", ("default", "other"), 2, "task parse, tag text"),
        ("pause", ("other",), None, ""),
        ("resume", ("other",), None, ""),
        ("purge", ("other",), 1, "ready"),
    ]
    actors = {(each.user, each.is_verified, each.source, each.origin) for each in asyncio.run(app.control.aaudit())}
    assert actors == {(getpass.getuser(), False, "code", socket.gethostname())}


def test_the_audit_is_bounded_and_is_read_by_range(app, monkeypatch):
    monkeypatch.setattr("dibs.brokers.tables.ledger.audit.MOST_RECORDS", 3)
    start = now_ms() - 60_000
    for number in (0, 1, 2, 3, 3):
        app.broker.record_action(AuditRecord(at=start + number, action="pause", count=number, user="a\0'<b>"))

    def numbers(**options):
        return [each.count for each in app.control.audit(**options)]

    assert numbers() == [3, 2, 1]
    assert numbers(limit=1) == [3]
    assert numbers(since=moment(start + 2), until=moment(start + 3)) == [2]
    assert app.control.audit()[0].user == "a\0'<b>"


def test_jobs_are_selected_up_to_a_time(app):
    @app.task(name="idle")
    def idle(): ...

    job = idle.enqueue()
    until(lambda: found(app))
    enqueued = app.jobs().jobs[0].enqueued

    assert found(app, until=moment(enqueued)) == []
    assert found(app, until=moment(enqueued + 1)) == [job.id]
    assert found(app, since=moment(enqueued + 1), until=moment(enqueued + 2)) == []


def test_a_record_is_deleted_after_30_days(local):
    for age in (KEEP + 1, KEEP - 3_600_000):
        local.broker.record_action(AuditRecord(at=now_ms() - age, action="pause", count=age))

    with local.broker._engine.snapshot() as connection:
        assert connection.execute("SELECT count(*) FROM dibs_audit").fetchone() == (1,)
    assert [each.count for each in local.control.audit()] == [KEEP - 3_600_000]


def test_only_an_operators_cancels_and_changes_of_schedules_are_recorded(local):
    @local.task(name="report")
    def report(): ...

    local.schedules.put("daily", Every(hours=24), report.prepare())
    local.schedules.pause("daily")
    report.enqueue().cancel()
    job = report.enqueue()

    with audit.acting("dashboard", user="ada", origin="192.0.2.7"):
        audit.cancel(local.broker, [job.id, "unknown"])
        set_limit(local.broker, "api", running=2, rate=0.5)
        reset_limit(local.broker, "api")
        for change in (local.schedules.resume, local.schedules.pause, local.schedules.run, local.schedules.remove):
            change("daily")

    assert actions(local) == [
        ("cancel", (job.id,), 1, ""),
        ("set-limit", ("api",), None, "running 2, rate 0.5"),
        ("reset-limit", ("api",), None, ""),
        *((f"{verb}-schedule", ("daily",), None, "") for verb in ("resume", "pause", "run", "remove")),
    ]
    assert {(each.user, each.is_verified, each.origin) for each in local.control.audit()} == {
        ("ada", True, "192.0.2.7")
    }


def test_a_failed_record_warns_and_the_action_stands(local, monkeypatch, caplog):
    def refuse(*_, **__):
        raise BrokerBusy("The disk is full.")

    monkeypatch.setattr("dibs.brokers.tables.ledger.audit.store", refuse)

    local.control.pause("emails")

    assert [queue.is_paused for queue in local.control.queues() if queue.name == "emails"] == [True]
    assert "(pause) was carried out, but may be missing from the audit. The disk is full." in caplog.text


@pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)
def test_a_purge_works_during_an_alarm_and_warns_about_its_record(app, rabbit_node, caplog):
    app.queue("emails")
    app.send("emails", "text")
    app.broker.close()

    with rabbit_node.alarm():
        count = app.control.purge("emails")

    assert count == 1
    assert "(purge) was carried out, but may be missing from the audit" in caplog.text


def test_a_record_waits_for_the_commit_of_a_frameworks_transaction(local):
    writes = []
    transaction = SimpleNamespace(defer=lambda write, _: writes.append(write))

    audit.record(DeferredBroker(local.broker, lambda: local.broker, transaction), "pause", ["emails"])
    before = actions(local)
    writes.pop()()

    assert (before, actions(local)) == ([], [("pause", ("emails",), None, "")])


def test_an_interrupted_action_is_recorded_and_a_refused_one_is_not(local, monkeypatch):
    def interrupt(*_, **__):
        raise KeyboardInterrupt

    with pytest.raises(UnknownQueue):
        local.control.purge("emails")
    monkeypatch.setattr(local.broker, "purge", interrupt)
    with pytest.raises(KeyboardInterrupt):
        local.control.purge("emails")

    assert actions(local) == [("purge", ("emails",), None, "ready, interrupted")]


@pytest.mark.parametrize("options", [{"limit": 0}, {"since": "1h"}, {"since": 60, "until": 120}])
def test_an_invalid_query_is_refused(local, options):
    with pytest.raises(BadOption):
        local.control.audit(**options)
