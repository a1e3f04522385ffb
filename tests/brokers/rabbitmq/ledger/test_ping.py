"""The ping of RabbitMQ's workers: for whom it waits, and for whom not."""

import asyncio
import contextlib
from collections.abc import Iterator

import msgspec
import pika.exceptions
import pytest

from dibs.brokers import connect
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.ledger import presence, replies
from dibs.brokers.rabbitmq.ledger.presence import Presence
from dibs.errors import BrokerBusy
from dibs.ledger.job_info import JobSelection
from tests.conformance.asking import snapshot
from tests.support.proxy import Proxy
from tests.support.rabbit_node import Node
from tests.support.rabbitmq.ledgers import named
from tests.support.waiting import job, until
from tests.support.worlds_rabbitmq import RabbitWorld

#: Longer than anybody waits for a ping.
_LONG = 60.0


@pytest.fixture
def world(rabbit_node: Node) -> Iterator[RabbitWorld]:
    """A namespace of its own."""
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


@pytest.fixture
def heard(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How many answers had come to a ping, with each that came."""
    counts: list[int] = []
    take = replies._Ping.take

    def counted(self: replies._Ping, body: bytes) -> None:
        take(self, body)
        counts.append(self.heard)

    monkeypatch.setattr(replies._Ping, "take", counted)
    return counts


def never_quiet(patch: pytest.MonkeyPatch) -> None:
    """Have who asks give up, with an error, before it is quiet enough: a call returns if it has heard all."""
    patch.setattr(replies, "_QUIET", _LONG)
    patch.setattr(replies, "_LONGEST_CALL", _LONG)


def patient(patch: pytest.MonkeyPatch) -> None:
    """Have who asks wait for longer until it is quiet: this machine may have much to do."""
    patch.setattr(replies, "_QUIET", 2.0)
    patch.setattr(replies, "_LONGEST_CALL", 4.0)
    patch.setattr(replies, "_CALL_TIMEOUT", _LONG)


def present(world: RabbitWorld) -> int:
    """Return how many workers the server counts."""
    with world.channel() as channel, contextlib.suppress(pika.exceptions.ChannelClosedByBroker):
        return channel.queue_declare(world.stored("dibs.roll.present"), passive=True).method.consumer_count or 0
    return 0


def test_a_ping_is_over_when_all_have_answered(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    for worker in ("host:1", "host:2", "host:3"):
        world.open().consume(["a"], limit=1).show(snapshot(worker))
    broker = world.open()
    until(lambda: named(broker) == ["host:1", "host:2", "host:3"])
    never_quiet(monkeypatch)

    found = named(broker)

    assert found == ["host:1", "host:2", "host:3"]


def test_workers_of_the_same_name_are_both_told(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    for started in (1, 2):  # as of containers that have the machine's name, and process 1 each
        said = msgspec.structs.replace(snapshot("host:1"), started=started)
        world.open().consume(["a"], limit=1).show(said)
    broker = world.open()
    patient(monkeypatch)

    until(lambda: named(broker) == ["host:1", "host:1"])


def test_who_has_said_nothing_yet_is_not_waited_for(
    world: RabbitWorld, heard: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    consumers = [world.open().consume(["a"], limit=1) for _ in range(2)]
    consumers[0].show(snapshot("host:1"))
    broker = world.open()
    until(lambda: named(broker) == ["host:1"] and heard[-1] == 2)
    never_quiet(monkeypatch)

    found = named(broker)

    assert found == ["host:1"]


def test_a_worker_that_is_counted_and_frozen_hides_nobody(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.open().consume(["a"], limit=1).show(snapshot("host:1"))
    broker = world.open()
    until(lambda: named(broker) == ["host:1"])
    with world.channel() as channel:
        channel.basic_consume(world.stored("dibs.roll.present"), lambda *_: None, auto_ack=True)
        assert present(world) == 2
        patient(monkeypatch)

        found = named(broker)

    assert found == ["host:1"]


def test_a_distant_worker_is_waited_for(world, rabbit_node, monkeypatch):
    broker = world.open()
    with Proxy(rabbit_node.port) as proxy, contextlib.closing(connect(proxy.url(), namespace=world.namespace)) as far:
        far.consume(["a"], limit=1).show(snapshot("host:1"))
        until(lambda: named(broker) == ["host:1"])
        monkeypatch.setattr(replies, "_LONGEST_CALL", _LONG)
        proxy.latency = 0.15

        assert named(broker) == ["host:1"]
        proxy.latency = 0.0


def test_workers_answer_while_the_queue_that_counts_them_does_not(world, monkeypatch):
    call = Channel.call

    async def on_a_dead_node(self, method, **arguments):
        if arguments.get("queue") == world.stored("dibs.roll.present"):
            await asyncio.Event().wait()
        return await call(self, method, **arguments)

    monkeypatch.setattr(Channel, "call", on_a_dead_node)
    monkeypatch.setattr(presence, "_COUNT_TIMEOUT", 0.1)
    monkeypatch.setattr(replies, "_LONGEST_CALL", 0.1)
    world.open().consume(["a"], limit=1).show(snapshot("host:1"))
    broker = world.open()

    until(lambda: named(broker) == ["host:1"])


def test_where_nobody_can_be_counted_all_are_heard(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    async def pass_over(self: Presence, connection: AmqpConnection) -> None:
        """Be left out of the count."""

    monkeypatch.setattr(Presence, "_be_counted", pass_over)
    for worker in ("host:1", "host:2"):
        world.open().consume(["a"], limit=1).show(snapshot(worker))
    broker = world.open()

    until(lambda: named(broker) == ["host:1", "host:2"])
    patient(monkeypatch)

    found = [named(broker) for _ in range(4)]

    assert found == [["host:1", "host:2"]] * 4
    assert present(world) == 0


def test_workers_are_counted_again_when_the_queue_for_it_was_deleted(
    world: RabbitWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    for worker in ("host:1", "host:2"):
        world.open().consume(["a"], limit=1).show(snapshot(worker))
    broker = world.open()
    until(lambda: named(broker) == ["host:1", "host:2"])

    with world.channel() as channel:
        channel.queue_delete(world.stored("dibs.roll.present"))

    until(lambda: present(world) == 2)
    never_quiet(monkeypatch)
    assert named(broker) == ["host:1", "host:2"]


def test_who_can_not_be_counted_says_so_and_does_not_answer(
    world: RabbitWorld, caplog: pytest.LogCaptureFixture
) -> None:
    with world.channel() as channel:
        channel.queue_declare(world.stored("dibs.roll.present"), durable=True)  # not as dibs would

        world.open().consume(["a"], limit=1).show(snapshot("host:1"))

        until(lambda: "This worker cannot report its status" in caplog.text)
        assert named(world.open()) == []
        channel.queue_delete(world.stored("dibs.roll.present"))


def test_who_is_gone_is_neither_counted_nor_told(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    brokers = [world.open() for _ in range(2)]
    for number, each in enumerate(brokers):
        each.consume(["a"], limit=1).show(snapshot(f"host:{number}"))
    asking = world.open()
    until(lambda: named(asking) == ["host:0", "host:1"])

    brokers[0].close()

    until(lambda: present(world) == 1)
    never_quiet(monkeypatch)
    assert named(asking) == ["host:1"]
    brokers[1].close()
    until(lambda: not world.exists("dibs.roll.present"))
    assert named(asking) == []


def test_during_an_alarm_nobody_is_waited_for_and_all_else_is_told(world: RabbitWorld, rabbit_node: Node) -> None:
    worker, broker = world.open(), world.open()
    worker.consume(["a"], limit=1).show(snapshot("host:1"))
    broker.send([job("a")])
    until(lambda: broker.ledger.jobs(JobSelection(), limit=10).jobs)
    until(lambda: named(broker) == ["host:1"])

    with rabbit_node.alarm():
        with pytest.raises(BrokerBusy, match=r"low on memory\. Workers cannot be listed"):
            broker.ledger.workers()
        page = broker.ledger.jobs(JobSelection(), limit=10)

    assert [found.queue for found in page.jobs] == ["a"]
    assert page.no_workers is not None

    def is_answered():
        with contextlib.suppress(BrokerBusy):  # the end of the alarm has not reached the client yet
            return named(broker) == ["host:1"]

    until(is_answered)
    assert broker.ledger.jobs(JobSelection(), limit=10).no_workers is None
