"""Policies and deletions that take jobs away on RabbitMQ, and what workers and `dibs doctor` do about them."""

import shlex
from contextlib import closing

import msgspec
import pytest

from dibs.brokers.contract import Queue
from dibs.cli.main import main
from dibs.model.message import now_ms
from dibs.model.pauses import PausedTask
from dibs.tools.doctor.overdue import compare
from tests.conformance.asking import life, snapshot
from tests.support.infos import NOW, a_job, a_queue
from tests.support.limited_jobs import limited
from tests.support.waiting import job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld
from tests.tools.doctor.looking import found, look

pytestmark = pytest.mark.releases


@pytest.fixture
def world(rabbit_node, monkeypatch):
    monkeypatch.setattr("dibs.tools.doctor.overdue._PAUSE", 0.0)
    with closing(RabbitWorld(rabbit_node)) as world:
        yield world


def findings(world, *queues):
    return found(look(world.url, [Queue(name=name) for name in queues or "a"], namespace=world.namespace))


def send_old(broker, count=1, queue="a", make=job):
    sent = [make(queue, task="t", enqueued=now_ms() - 120_000) for _ in range(count)]
    broker.send(sent)
    life(broker, sent[-1].id, bool)
    return sent


def depth(world, queue="a"):
    with world.channel() as channel:
        return channel.queue_declare(world.stored(queue), passive=True).method.message_count


def test_a_ttl_policy_does_not_start_a_delayed_job_early(world, rabbit_node, caplog):
    broker = world.open()
    consumer = broker.consume(["a"], limit=2)

    with rabbit_node.policy(f"^{world.namespace}.dibs.delay", {"message-ttl": 100}):
        broker.send([job("a", delay=3600), sent := job("a", delay=2, headers={"h": 1})])
        (delivery,) = receive(consumer, 1)
        arrived = now_ms()
        until(lambda: not consumer.receive(1) and "is delayed again" in caplog.text)  # only with room it subscribes

    assert (delivery.message, delivery.returns) == (sent, 0)
    assert arrived >= sent.due - 125
    assert caplog.text.count("message-ttl") == 1


def test_delay_queues_that_expired_are_reported_by_the_doctor_and_the_next_enqueue(world, rabbit_node, caplog):
    broker = world.open()
    broker.send([job("a", delay=0.1)])
    receive(broker.consume(["a"], limit=1), 1)

    with rabbit_node.policy(f"^{world.namespace}.dibs.delay", {"expires": 100}):
        until(lambda: not world.exists("dibs.delay.00") and not world.exists("dibs.delay.01"))

    told = findings(world)["missing-levels"]
    assert (told.severity, "`expires`" in told.why) == ("problem", True)
    broker.send([job("a", delay=0.125)])
    assert "no policy sets `expires`" in caplog.text


def test_jobs_that_a_policy_dropped_are_overdue_also_behind_a_backlog(world, rabbit_node, capsys):
    broker = world.open()
    broker.declare([Queue(name="a")])
    with rabbit_node.policy(f"^{world.namespace}.a$", {"message-ttl": 1}):
        lost = send_old(broker, 3)
        until(lambda: not depth(world))

    told = findings(world)["overdue"]
    send_old(broker, 5)
    until(lambda: depth(world) == 5)

    assert "at least 3 jobs" in told.what
    assert "overdue" in findings(world, "another")
    assert any(each.id in told.what for each in lost)
    assert findings(world)["overdue"].what.endswith("at least 3 jobs that should have been there for over a minute.")
    assert main([*shlex.split(told.mend.rpartition(" dibs ")[2]), "--url", world.url]) == 0


@pytest.mark.parametrize("declared", ["a", "renamed"])
def test_the_jobs_of_a_deleted_queue_are_overdue(world, declared):
    send_old(world.open())
    with world.channel() as channel:
        channel.queue_delete(world.stored("a"))

    assert "Queue 'a' lacks at least 1 job " in findings(world, declared)["overdue"].what


def test_overdue_jobs_that_can_be_replayed_are_not_simply_enqueued_again(world):
    broker = world.open()
    send_old(broker)
    broker.send([job("a", delay=0.1)])
    with world.channel() as channel:
        channel.queue_delete(world.stored("a"))
    broker.send([job("a", delay=0.1)])
    until(lambda: depth(world, "dibs.dead"))

    assert findings(world)["overdue"].mend.startswith("first replay the jobs in dibs.dead")


def test_a_purge_clears_the_finding(world):
    broker = world.open()
    send_old(broker)
    with world.channel() as channel:
        channel.queue_purge(world.stored("a"))
    assert "overdue" in findings(world)

    broker.purge("a", state="ready")
    broker.close()

    assert "overdue" not in findings(world)


def test_an_alarm_is_not_blamed_on_the_workers(world, rabbit_node):
    broker = world.open()
    consumer = broker.consume(["a"], limit=2)
    broker.send([job("a")])
    receive(consumer, 1)
    consumer.show(snapshot("host:7"))
    until(lambda: broker.ledger.workers() and broker.queues(["a"])[0].consumers)

    with rabbit_node.alarm():
        told = findings(world)

    assert "alarm" in told
    assert "silent-consumer" not in told


def test_a_lost_job_beside_an_idle_worker_is_a_problem_and_not_the_workers_fault(world, monkeypatch):
    monkeypatch.setattr("dibs.tools.doctor.snapshot._PAUSE", 0.0)
    broker = world.open()
    broker.consume(["a"], limit=1).show(snapshot("host:7"))
    until(broker.ledger.workers)
    send_old(broker)
    with world.channel() as channel:
        channel.queue_purge(world.stored("a"))

    told = findings(world)

    assert told["overdue"].severity == "problem"
    assert "stuck" not in told


def test_a_backlog_a_pause_running_jobs_and_the_gate_are_not_overdue(world):
    broker = world.open()
    send_old(broker, 3)
    send_old(broker, 2, "paused")
    broker.pause("paused")
    send_old(broker, 3, "q", lambda queue, **fields: limited(queue=queue, **fields))
    assert "overdue" not in findings(world, "a", "paused", "q")

    consumer = broker.consume(["a", "q"], limit=4)
    held = receive(consumer, 4)
    consumer.show(msgspec.structs.replace(snapshot("host:7", *held), queues=["a", "q"]))
    until(broker.ledger.workers)

    assert "overdue" not in findings(world, "a", "paused", "q")


def test_the_jobs_that_the_leader_holds_for_a_paused_task_are_not_overdue(world):
    broker = world.open()
    broker.send([lost := job("a", task="other", enqueued=now_ms() - 120_000)])  # only a plain job starts the check
    life(broker, lost.id, bool)
    with world.channel() as channel:
        channel.queue_purge(world.stored("a"))
    broker.pause_task(PausedTask(task="t", since=now_ms()))
    send_old(broker, make=lambda queue, **fields: limited(queue=queue, **fields))
    consumer = broker.consume(["a"], limit=1)
    until(lambda: not consumer.receive(1) and broker.gate.report().limits and not broker.queues(["a"])[0].ready)
    consumer.show(snapshot("host:7"))
    until(broker.ledger.workers)

    assert "lacks at least 1 job " in findings(world)["overdue"].what


def test_jobs_that_a_report_omits_or_that_other_programs_consume_are_not_overdue():
    old, busy = a_job(enqueued=NOW - 90_000), snapshot("host:7")
    busy = msgspec.structs.replace(busy, executors=[msgspec.structs.replace(busy.executors[0], held=1)])

    assert compare([old], a_queue(), [busy], NOW) is None
    assert compare([old], a_queue(consumers=1), [], NOW) is None
    assert compare([a_job(enqueued=NOW - 90_000, task=None)], a_queue(consumers=0), [], NOW) is None
    assert compare([old, old], a_queue(), [busy], NOW).count == 1
