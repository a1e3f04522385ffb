"""Declares: unavailable queues, the forms that other programs expect, and the delay levels."""

import asyncio
import re
from contextlib import closing

import pika
import pytest

from dibs import Dibs
from dibs.brokers import connect
from dibs.brokers.contract import Queue
from dibs.brokers.rabbitmq.amqp import probe
from dibs.brokers.rabbitmq.queues import topology
from dibs.errors import AccessRefused, BrokerUnavailable, QueueMismatch
from tests.support.waiting import job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


@pytest.fixture
def world(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as made:
        yield made


def test_exclusive_queues_and_streams_do_not_stop_the_others(world, caplog):
    broker = world.open()
    with world.channel() as channel:
        for name in ("locked", "good.dead", "dibs.dead"):
            channel.queue_declare(world.stored(name), exclusive=True)
        channel.queue_declare(world.stored("stream"), durable=True, arguments={"x-queue-type": "stream"})

        broker.declare([Queue(name="locked"), Queue(name="stream", type="plain-quorum"), Queue(name="good")])
        broker.send([job("good")])

        assert [info.name for info in broker.queues()] == ["good", "stream"]
        assert caplog.text.count("unavailable. queue=locked") == 1
        with pytest.raises(BrokerUnavailable, match="locked' is exclusive"):
            world.open().queues(["locked"])
        with pytest.raises(QueueMismatch):
            broker.send([job("stream")])

    broker.send([job("locked")])
    assert len(receive(broker.consume(["good", "locked"], limit=2), 2)) == 2


@pytest.mark.parametrize("name", ["dibs", "dibs.delay.lost", "dibs.delay.due", "dibs.delay.00", "dibs.gate"])
def test_a_conflicting_exchange_is_named_whichever_command_waits_for_the_answer(world, name):
    with world.channel() as channel:
        channel.exchange_declare(world.stored(name), "headers", durable=True)

    with closing(Dibs(world.url, namespace=world.namespace)) as app:
        work = app.task(name="work", unique="key" if name == "dibs.gate" else False)(lambda key: key)

        with pytest.raises(QueueMismatch, match=re.escape(f"exchange '{world.stored(name)}'")):
            work.using(delay=1).enqueue(1)


@pytest.mark.parametrize("name", ["dibs", "dibs.delay.lost", "dibs.delay.due"])
def test_a_forbidden_exchange_is_named_whichever_command_waits_for_the_answer(world, rabbit_node, name):
    with (
        rabbit_node.user(world.namespace, configure=".*", write=".*", read=f"^(?!{world.stored(name)}$)") as url,
        closing(connect(url, namespace=world.namespace)) as broker,
        pytest.raises(AccessRefused, match=re.escape(f"exchange '{world.stored(name)}'")),
    ):
        broker.send([job("a", delay=1)])


def test_a_silent_queue_is_not_asked_again_until_it_answers(world, monkeypatch):
    broker, declare = world.open(), probe._declare
    broker.declare([Queue(name="good"), Queue(name="silent")])
    is_back, asked = asyncio.Event(), []

    async def hang(channel, name, options):
        if name == world.stored("silent"):
            asked.append(name)
            await is_back.wait()
        return await declare(channel, name, options)

    monkeypatch.setattr(probe, "_declare", hang)

    assert [info.name for _ in range(3) for info in broker.queues()] == ["good"] * 3
    assert len(asked) == 1
    broker._producer().link.post(is_back.set)
    until(lambda: len(broker.queues()) == 2)


def test_queues_are_counted_while_the_control_stream_is_silent(world, monkeypatch):
    world.open().declare([Queue(name="a")])
    monkeypatch.setattr("dibs.brokers.rabbitmq.ledger.control.end_of", lambda *_: asyncio.Event().wait())

    assert [info.name for info in world.open(handover_timeout=10.0).queues(["a"])] == ["a"]


def test_a_worker_login_counts_its_queues_without_a_permission_on_their_dead_letters(world, rabbit_node):
    world.open().declare([Queue(name="a")])

    with (
        rabbit_node.user(world.namespace, configure="^$", write="^$", read=f"^{world.stored('a')}$") as url,
        closing(connect(url, namespace=world.namespace, may_declare=False)) as broker,
    ):
        assert [info.name for info in broker.queues(["a"])] == ["a"]


@pytest.mark.parametrize(("kind", "arguments"), [(None, {}), ("plain-quorum", {"x-queue-type": "quorum"})])
def test_a_tutorial_program_can_declare_the_queue_after_dibs(world, kind, arguments):
    with closing(Dibs(world.url, namespace=world.namespace)) as app:
        app.queue("task_queue", type=kind)
        app.send("task_queue", "Pune.")

    with world.channel() as channel:
        channel.queue_declare(world.stored("task_queue"), durable=True, arguments=arguments)
        assert channel.basic_get(world.stored("task_queue"))[2] == b"Pune."


def test_only_new_work_queues_get_the_timeout_for_lost_nodes(world, caplog):
    broker = world.open()
    with world.channel() as channel:
        channel.queue_declare(world.stored("old"), durable=True, arguments=topology.QUORUM)

        broker.declare([Queue(name="old"), Queue(name="new")])

        new = topology.QUORUM | {"x-consumer-disconnected-timeout": 1000}
        for name, arguments in {"new": new, "new.dead": topology.QUORUM, "dibs.dead": topology.QUORUM}.items():
            channel.queue_declare(world.stored(name), durable=True, arguments=arguments)
    assert "different arguments" not in caplog.text


def test_a_delayed_job_does_not_wait_for_a_later_one_of_high_priority(world, monkeypatch):
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.batch.steps_until", lambda _: 1)
    monkeypatch.setattr(topology, "_STEP_MS", 3_600_000)  # the level keeps the urgent job for an hour
    broker = world.open()
    broker.send([job("b", delay=1)])
    with world.channel() as channel:
        channel.queue_purge(world.stored("dibs.delay.00"))
        broker.declare([Queue(name="a")])
        channel.confirm_delivery()
        channel.basic_publish(*broker._names.route("a", 1), b"normal", pika.BasicProperties(expiration="1000"))

    broker.send([job("a", b"urgent", delay=1, priority=9)])

    assert [each.message.body for each in receive(broker.consume(["a"], limit=1), 1)] == [b"normal"]


@pytest.mark.parametrize("has_old_levels", [False, True])
def test_a_delayed_job_keeps_its_high_priority_without_declaring(world, monkeypatch, has_old_levels):
    monkeypatch.setattr("dibs.brokers.rabbitmq.queues.batch.steps_until", lambda _: 5)
    if has_old_levels:
        monkeypatch.setattr(topology, "splits_levels", lambda _: False)
    broker = world.open()
    broker.send([job("a", delay=0.6, priority=1)])  # five steps are no less, so no job arrives early

    world.open(may_declare=False).send([job("a", delay=0.6, priority=9)])

    messages = [each.message for each in receive(broker.consume(["a"], limit=2), 2)]
    assert {each.priority: each.headers for each in messages} == {1: {}, 9: {}}
