"""The log, the leader and its crash points on RabbitMQ."""

import asyncio
import math
import re
import shlex
from contextlib import ExitStack, closing

import pika
import pytest

from dibs import BadOption, Every, Limit
from dibs.brokers import connect
from dibs.brokers.rabbitmq.schedules import candidacy, leader, log, outbox, store, topology, tracker
from dibs.brokers.rabbitmq.schedules.state import Elected, Staged, State
from dibs.ledger.snapshot import ExecutorInfo, Running
from dibs.model.message import now_ms
from dibs.schedules.planning import plan
from tests.schedules.stage import history, on, snapshot, stage_fixture, stored  # noqa: F401
from tests.support.waiting import receive, until
from tests.support.workers import ROOT
from tests.tools.doctor.looking import found, look

pytestmark = on("rabbitmq")

MINUTELY, OVERLAPPING = Every(minutes=1), Every(minutes=1, overlap=True)
FIRST, SECOND = "note@2030-01-07T00:01:00Z", "note@2030-01-07T00:02:00Z"


@pytest.fixture
def quick_search(stage):
    stage.search_quickly()


def state(app):
    app.broker.schedules.read()
    return app.broker.schedules._log.state


def publish(world, queue, body, **properties):
    with world.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish(world.stored("dibs"), world.stored(queue), body, pika.BasicProperties(**properties))


def count_calls(monkeypatch, target, name):
    calls, original = [], getattr(target, name)
    monkeypatch.setattr(target, name, lambda *arguments: calls.append(1) or original(*arguments))
    return calls


@pytest.mark.releases
@pytest.mark.parametrize("copies", [[], ["dibs.schedules", "default"], ["dibs.schedules"]], ids=len)
def test_a_successor_finishes_a_tick_wherever_the_leader_or_the_server_died(stage, copies):
    if len(copies) == 1:
        stage.search_quickly()
    app = stage.app()
    app.schedules.put("note", MINUTELY, app.note.prepare())
    stage.advance(minutes=1)
    app.broker.schedules.change([plan(stored(app)["note"], now=now_ms(), up_since=0)])
    for queue in copies:
        publish(stage.world, queue, b"{}", message_id=FIRST, type="note", content_type="application/json")

    stage.tick(app)
    until(lambda: state(app).jobs[FIRST].stage == ("sent" if "default" in copies else "stored"))

    assert stage.drain(app, 1) == [FIRST]
    until(lambda: history(app) == ["00:01 done"])
    stage.tick(app)
    assert (history(app), state(app).jobs, app.drain()) == (["00:01 done"], {}, [])


def test_a_job_that_is_confirmed_during_a_search_has_not_vanished(stage, quick_search, monkeypatch):
    async def miss_once(self, *_):
        searches.append(1)
        await self._log.append([Staged(FIRST, "stored")])
        return [FIRST] if len(searches) == 1 else []

    app, searches = stage.app(), []
    monkeypatch.setattr(tracker, "_MISSES", 1)
    monkeypatch.setattr(tracker.Tracker, "_find_missing", miss_once)
    monkeypatch.setattr(outbox.TickOutbox, "_on_answer", lambda *_: None)
    app.schedules.put("note", MINUTELY, app.note.prepare())
    stage.advance(minutes=1)

    stage.start(app)

    until(lambda: len(searches) > 2 or history(app) == ["00:01 gone"])
    assert history(app) == ["00:01 waiting"]


def test_the_decisions_of_a_replaced_leader_do_not_count(stage, caplog):
    app = stage.app(schedule=OVERLAPPING)
    stage.start(app)
    until(lambda: stored(app))

    app.broker.schedules.change([Elected("behind a partition")])
    stage.advance(minutes=1)

    until(lambda: history(app))
    assert stage.drain(app, 1) == [FIRST]
    assert "Another worker has become the owner" in caplog.text


def test_ticks_continue_after_the_server_restarts_and_after_the_log_is_deleted(stage, monkeypatch):
    monkeypatch.setattr(candidacy, "_RENEW_EVERY", 0.5)
    app = stage.app(schedule=OVERLAPPING)
    app.schedules.put("paused", MINUTELY, app.note.prepare())
    app.schedules.pause("paused")
    stage.start(app)
    until(lambda: "note" in stored(app))

    stage.world.restart()
    stage.advance(minutes=1)
    until(lambda: any(record.ticks for record in stored(app).values()))
    assert stored(app)["paused"].is_paused
    with stage.world.channel() as channel:
        until(lambda: state(app).jobs[FIRST].stage != "unsent")
        channel.queue_delete(stage.world.stored("dibs.schedules"))
    until(lambda: list(stored(app)) == ["note"])
    stage.advance(minutes=1)

    assert sorted(stage.drain(app, 2)) == [FIRST, SECOND]


def test_opening_the_log_reads_only_from_its_last_checkpoint_and_ignores_garbage(stage, monkeypatch):
    monkeypatch.setattr(log, "_CHECKPOINT_EVERY", 20)
    monkeypatch.setattr(log, "_PART_BYTES", 100)
    monkeypatch.setattr(log, "_FIRST_WINDOW", 2)
    app = stage.app()
    app.schedules.put("first", MINUTELY, app.note.prepare())
    for number in range(100):
        app.schedules.put("second", MINUTELY, app.note.prepare(str(number)))
    for garbage in (b"\xff", b"", b'["entry",[["later"]]]', b'["checkpoint","x",9999,0,1,"AAAA"]'):
        publish(stage.world, "dibs.schedules", garbage)
    expected = stored(app)
    applied = count_calls(monkeypatch, State, "apply")

    assert stored(stage.app()) == expected
    assert len(expected) == 2
    assert len(applied) <= 21


def test_a_backlog_in_the_ledger_delays_only_the_ticks_that_depend_on_it(stage, monkeypatch):
    async def distant_end(*_):
        return 10**9

    app = stage.app(schedule=OVERLAPPING)
    app.schedules.declare("single", MINUTELY, app.note.prepare())
    stage.tick(app)
    stage.tick(app, minutes=1)
    monkeypatch.setattr(tracker, "end_of", distant_end)

    stage.advance(minutes=1)
    stage.start(app)

    until(lambda: len(stored(app)["note"].ticks) == 2)
    assert history(app, "single") == ["00:01 waiting"]


def test_a_candidate_takes_over_although_the_ballot_was_lost(stage, monkeypatch):
    async def lose(_):
        monkeypatch.setattr(candidacy._Ballots, "cast", cast)

    app, cast = stage.app(schedule=MINUTELY), candidacy._Ballots.cast
    monkeypatch.setattr(candidacy._Ballots, "cast", lose)
    monkeypatch.setattr(candidacy, "_RENEW_EVERY", 0.5)

    stage.start(app)

    until(lambda: "note" in stored(app))


def test_a_worker_that_was_unreachable_for_a_moment_keeps_its_schedules(stage, monkeypatch):
    monkeypatch.setattr(leader, "_RECONNECT_GRACE", math.inf)
    first, second = stage.app(), stage.app(schedule=MINUTELY)
    first.schedules.put("other", MINUTELY, first.note.prepare())
    stage.start(first)
    until(lambda: state(first).owner)
    stage.start(second)
    until(lambda: "note" in stored(first))
    monkeypatch.setattr(leader, "worker_queue_name", lambda *_: "unbound")
    until(lambda: stored(first)["note"].is_asleep)

    monkeypatch.setattr(leader, "worker_queue_name", topology.worker_queue_name)

    until(lambda: not stored(first)["note"].is_asleep)


def test_a_search_that_gets_no_answer_ends_the_term(stage, monkeypatch):
    async def hang(*_):
        await asyncio.Event().wait()

    app = stage.app(schedule=MINUTELY)
    stage.tick(app)
    stage.tick(app, minutes=1)
    terms = count_calls(monkeypatch, tracker.Tracker, "close")
    stage.advance(minutes=1)

    with monkeypatch.context() as silence:
        silence.setattr(tracker, "_STUCK", 0.1)
        silence.setattr(tracker.Tracker, "_find_missing", hang)
        stage.start(app)
        until(lambda: terms)

    until(lambda: history(app) == ["00:01 waiting", "00:02 skipped"])


def test_a_successor_on_another_node_does_not_assume_that_an_unconfirmed_job_is_stored(stage):
    url = re.sub(r"@([^/]+)", r"@\1,\1", stage.world.url)
    app = stage.app(connect(f"{url}?ledger=off", namespace=stage.world.namespace))
    app.schedules.put("note", OVERLAPPING, app.note.prepare())
    stage.start(app)
    stage.until(lambda: stored(app)["note"].wake)
    decision = plan(stored(app)["note"], now=now_ms() + 60_000, up_since=0)

    app.broker.schedules.change([decision, Staged(FIRST, "sent")])

    assert stage.drain(app, 1) == [FIRST]


def test_a_job_that_a_worker_holds_has_not_vanished(stage, quick_search, monkeypatch):
    monkeypatch.setattr(tracker, "_HELD_FOR", 0)
    app = stage.app(schedule=MINUTELY)
    consumer = stage.start(app).consumer
    running = Running(id=FIRST, task="note", queue="default", attempt=1, since=0)
    executor = ExecutorInfo(pid=1, started=0, memory_bytes=0, finished=0, state="ready", running=[running], held=1)
    consumer.show(snapshot(["default"], executors=[executor]))
    until(lambda: stored(app))
    stage.advance(minutes=1)
    assert len(receive(consumer, 1)) == 1

    searches = count_calls(monkeypatch, tracker.Tracker, "_ask_workers")
    until(lambda: len(searches) > tracker._MISSES + 1)
    stage.advance(minutes=1)

    until(lambda: history(app) == ["00:01 running", "00:02 skipped"])


def test_a_job_that_waits_in_the_gate_has_not_vanished(stage, monkeypatch):
    app = stage.app(schedule=MINUTELY, limit=Limit("paper", running=1))
    app.control.pause("default")
    monkeypatch.setattr(tracker, "_SEARCH_EVERY", 0.1)
    monkeypatch.setattr(tracker, "_MISSES", math.inf)  # until the gate has read the job
    stage.start(app).consumer.declare_limits({"paper": 1})
    until(lambda: stored(app))
    stage.advance(minutes=1)
    until(lambda: (answer := app.broker.gate.count()) and answer.counts)
    searches = count_calls(monkeypatch, tracker.Tracker, "_find_missing")
    until(lambda: len(searches) > 1)

    monkeypatch.setattr(tracker, "_MISSES", 2)
    searches.clear()
    until(lambda: len(searches) > 3)
    stage.advance(minutes=1)

    until(lambda: history(app) == ["00:01 waiting", "00:02 skipped"])


def test_a_deleted_queue_is_declared_again_and_its_vanished_job_blocks_nothing(stage, quick_search):
    app, other = stage.app(), stage.app(queue="other")
    app.schedules.put("note", MINUTELY, app.note.using(queue="default").prepare())
    stage.tick(other, minutes=1)
    with stage.world.channel() as channel:
        channel.queue_delete(stage.world.stored("default"))

    stage.tick(other, minutes=1)

    assert [tick.status for tick in stored(app)["note"].ticks] == ["gone", "waiting"]
    assert stage.drain(app, 1) == [SECOND]


def test_a_full_queue_delays_only_its_own_ticks(stage, monkeypatch, caplog):
    monkeypatch.setattr(outbox, "_RETRY", 0.3)
    with stage.world.channel() as channel:
        arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
        channel.queue_declare(stage.world.stored("full"), durable=True, arguments=arguments)
    full, app = stage.app(queue="full"), stage.app()
    filler = full.note.enqueue()
    full.schedules.put("full", OVERLAPPING, full.note.using(queue="full").prepare())
    app.schedules.put("note", OVERLAPPING, app.note.prepare())
    stage.start(app)

    stage.advance(minutes=1)
    until(lambda: "Ticks wait until their queue takes jobs" in caplog.text)
    assert full.schedules.get("full").error.startswith("refused: ")
    stage.advance(minutes=1)

    assert stage.drain(app, 2) == [FIRST, SECOND]
    assert stage.drain(full, 3) == [filler.id, FIRST.replace("note", "full"), SECOND.replace("note", "full")]


def test_without_a_ledger_schedules_need_overlap(stage):
    def make_app(**options):
        return stage.app(connect(f"{stage.world.url}?ledger=off", namespace=stage.world.namespace), **options)

    app = make_app()
    with pytest.raises(BadOption, match="overlap=True"):
        app.schedules.put("note", MINUTELY, app.note.prepare())
    with pytest.raises(BadOption, match="overlap=True"):
        stage.start(make_app(schedule=MINUTELY))
    app.schedules.put("note", OVERLAPPING, app.note.prepare())

    stage.tick(app, minutes=1)

    assert stage.drain(app, 1) == [FIRST]
    assert history(app) == ["00:01 enqueued"]
    assert not stage.world.exists("dibs.control")


def test_an_app_without_schedules_declares_nothing_for_them(stage):
    app = stage.app()

    stage.tick(app)

    assert list(app.schedules) == []
    assert not stage.world.exists("dibs.schedules")
    assert not stage.world.exists("dibs.schedules.owner")


def test_a_reader_stops_searching_for_a_missing_log_and_still_sees_the_first_schedule(stage, monkeypatch):
    reader, web = stage.app(), stage.app()
    web.control.resume("default")  # creates the control stream
    searches = count_calls(monkeypatch, store, "exists")

    assert [stored(reader) for _ in range(6)] == [{}] * 6
    assert len(searches) == 2
    web.schedules.put("note", MINUTELY, web.note.prepare())

    assert list(stored(reader)) == ["note"]


def documented_permissions(world, *rows):
    text, patterns = (ROOT / "docs/reference/rabbitmq.md").read_text(), []
    for row in rows:
        cells = re.findall(r"`\^(.*?)\$`", re.search(rf"^\| {row} \|.*", text, re.MULTILINE)[0])
        patterns.append([cell.replace(r"\|", "|").replace("QUEUES", "default") for cell in cells])
    joined = [rf"^{world.namespace}\.({'|'.join(column)})$" for column in zip(*patterns, strict=True)]
    return dict(zip(("configure", "write", "read"), joined, strict=True))


@pytest.mark.releases
def test_the_documented_permissions_are_enough(stage, rabbit_node, quick_search, monkeypatch):
    world, admin = stage.world, stage.app()
    admin.schedules.put("setup", Every(days=1), admin.note.prepare())
    stage.tick(admin)
    with ExitStack() as users:
        apps = []
        for rows in (("Worker", "Worker with schedules"), ("Producer", "Reads or changes schedules")):
            url = users.enter_context(rabbit_node.user(world.stored(rows[0]), **documented_permissions(world, *rows)))
            apps.append(stage.app(connect(url, namespace=world.namespace, may_declare=False)))
        users.callback(stage.close)
        worker, web = apps

        web.schedules.put("note", MINUTELY, web.note.prepare())
        stage.start(worker)
        stage.tick(worker, minutes=1)
        admin.control.purge("default")
        until(lambda: stored(web)["note"].ticks[0].status == "gone")
        monkeypatch.setattr(tracker, "_SEARCH_EVERY", 60)
        job = web.schedules.run("note")

        assert [each.name for each in web.schedules] == ["note", "setup"]
        assert stage.drain(worker, 1) == [job.id]
        until(lambda: history(web) == ["00:01 gone", "00:01 done"])


def test_the_permissions_that_the_doctor_suggests_are_enough(stage, rabbit_node):
    namespace, admin = stage.world.namespace, stage.app()
    admin.schedules.put("note", MINUTELY, admin.note.prepare())
    stage.tick(admin)
    with rabbit_node.user(namespace, configure="^$", write="^$", read="^$") as url:
        finding = found(look(url, admin.declared(), namespace=namespace, may_declare=False))["missing-rights"]
    configure, write, read = shlex.split(finding.mend)[-3:]

    with rabbit_node.user(namespace, configure=configure, write=write, read=read) as url, closing(stage):
        stage.tick(stage.app(connect(url, namespace=namespace, may_declare=False)), minutes=1)

        assert history(admin) == ["00:01 waiting"]
