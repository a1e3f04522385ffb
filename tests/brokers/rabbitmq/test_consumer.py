"""Receiving from RabbitMQ: fairness, strangers' messages, and what happens when channel, queue or server go away."""

import contextlib
import select
import struct
import threading
from collections.abc import Iterator
from unittest import mock

import pika
import pytest
from pika.channel import Channel as PikaChannel

from dibs.brokers import connect
from dibs.brokers.contract import PREFETCH_BYTES, Consumer, Queue
from dibs.brokers.rabbitmq.amqp import codec
from dibs.brokers.rabbitmq.amqp.channel import MOST_CONSUMERS
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.queues.consumer.consumer import RabbitConsumer
from dibs.brokers.rabbitmq.queues.consumer.mailbox import DeliveryMailbox
from dibs.brokers.rabbitmq.queues.consumer.settlement import Acknowledger
from dibs.errors import AccessRefused, DibsError
from dibs.model.message import Delivery
from dibs.outcome import Dead, Done, Released, RetryIn
from tests.support.proxy import Proxy
from tests.support.rabbit_node import Node
from tests.support.waiting import TIMEOUT, is_idle_while_full, job, receive, receive_exactly, receive_nothing, until
from tests.support.worlds_rabbitmq import RabbitWorld, break_channel


@pytest.fixture
def world(rabbit_node: Node) -> Iterator[RabbitWorld]:
    """A namespace of its own."""
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


class Raw(pika.BasicProperties):
    """Properties in a wire form that pika itself can't make."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def encode(self) -> list[bytes]:
        """Return the wire form. The name is pika's."""
        return [self._data]


def test_what_no_slot_is_free_for_is_given_back_once(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a"), job("b"), job("c")])
    busy = broker.consume(["a", "b", "c"], limit=1)
    (held,) = receive(busy, 1)

    assert is_idle_while_full(busy)
    others = receive(world.open().consume(["a", "b", "c"], limit=2), 2)

    assert len({delivery.message.queue for delivery in (held, *others)}) == 3
    assert [delivery.returns for delivery in others] == [1, 1]


def test_what_is_given_back_is_not_handed_on_from_subscription_to_subscription(world: RabbitWorld) -> None:
    broker, ways = world.open(), MOST_CONSUMERS
    busy = broker.consume(["a"], limit=100 * ways)
    for way in range(1, ways + 1):
        busy.receive(100 * way)
        until(lambda way=way: len(subscriptions(busy)) == way)

    broker.send([job("a")])
    until(lambda: len(subscriptions(busy)) < ways)  # they are being ended, as nobody took it
    broker.send([job("a") for _ in range(99)])
    until(lambda: not subscriptions(busy))
    others = receive(world.open().consume(["a"], limit=100), 100)

    assert len(others) == 100
    assert max(delivery.returns or 0 for delivery in others) == 1


def test_subscriptions_that_are_asked_for_together_add_up(world: RabbitWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a"], limit=10)
    consumer.receive(2)
    consumer.receive(3)
    until(lambda: sum(consumer._receiver._subscriptions["a"]._consumers.values()) == 3)

    broker.send([job("a") for _ in range(3)])

    assert len(receive(consumer, 3)) == 3


def subscriptions(consumer: Consumer) -> set[str]:
    """Return those that the server has agreed to and not ended."""
    assert isinstance(consumer, RabbitConsumer)
    session = consumer._receiver._subscriptions["a"].session
    return set() if session is None else set(session.channel.raw.consumer_tags)


def test_a_worker_that_gave_back_takes_jobs_again_when_a_slot_falls_free(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a"), job("b"), job("c")])
    consumer = broker.consume(["a", "b", "c"], limit=1)

    for _ in range(3):
        (delivery,) = receive(consumer, 1)
        assert is_idle_while_full(consumer, within=0.15)
        consumer.settle([(delivery, Done())])

    assert receive_nothing(consumer)
    assert [queue.ready for queue in broker.queues()] == [0, 0, 0]


def test_a_leader_is_woken_behind_a_giving_back(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    assert isinstance(consumer, RabbitConsumer)
    receiver, ring = consumer._receiver, DeliveryMailbox._wake
    rung: list[tuple[int, int]] = []

    def noted(mailbox: DeliveryMailbox) -> None:
        rung.append((len(receiver.mailbox._arrived), receiver.capacity))
        ring(mailbox)

    monkeypatch.setattr(DeliveryMailbox, "_wake", noted)

    consumer.receive(1)  # subscribes; what comes is left lying

    until(lambda: rung == [(1, 1), (0, 0)])


def test_large_deliveries_fill_the_mailbox_only_when_each_slot_has_one():
    with contextlib.closing(DeliveryMailbox(None)) as mailbox:
        mailbox.slots, seen = 3, []

        for number in range(3):
            mailbox.put([Delivery(message=job("a", b"x" * PREFETCH_BYTES * 2), receipt=number)])
            seen.append(mailbox.is_full())

    assert seen == [False, False, True]


@pytest.mark.parametrize("sizes", [[600_000] * 30, [3_000_000, 15_000_000]], ids=["many", "large"])
def test_results_that_end_together_may_exceed_the_ledgers_buffer(world, sizes):
    broker = world.open()
    broker.send([job("a") for _ in sizes])
    consumer = broker.consume(["a"], limit=len(sizes))
    held = receive(consumer, len(sizes))

    consumer.settle([(each, Done(b"1" * size)) for each, size in zip(held, sizes, strict=True)])
    consumer.close()

    assert [len(broker.ledger.job(each.message.id, depth="whole").result or b"") for each in held] == sizes


def test_a_worker_takes_no_job_while_a_large_result_is_on_its_way(world):
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=2)
    (first,) = receive(consumer, 1)
    receiver = consumer._receiver

    with mock.patch.object(receiver.settlement.outcomes, "add") as add:
        consumer.settle([(first, Done(b"1" * 5_000_000))])
        broker.send([job("a")])
        until(lambda: add.called)
        assert receive_nothing(consumer)
    receiver.link.post(receiver.settlement.outcomes.add, [first.receipt])

    assert len(receive(consumer, 1)) == 1


def test_a_leader_is_woken_when_it_released_something(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = broker.consume(["a"], limit=1)
    (delivery,) = receive(consumer, 1)
    consumer.receive(0)
    monkeypatch.setattr(Acknowledger, "settle", lambda *_: None)  # so that it does not come back, which wakes too

    consumer.settle([(delivery, Released())])

    assert select.select([consumer], [], [], TIMEOUT)[0]


def test_all_slots_fill_again_after_a_giving_back(world: RabbitWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a", "b"], limit=4)
    broker.send([job("a") for _ in range(4)] + [job("b") for _ in range(4)])
    held = receive(consumer, 4)
    assert is_idle_while_full(consumer)

    consumer.settle([(held.pop(), Done())])
    held += receive(consumer, 1)
    consumer.settle([(delivery, Done()) for delivery in held])

    assert len(receive(consumer, 3)) == 3


def test_settling_in_order_takes_one_acknowledgement(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()
    broker.send([job("a") for _ in range(100)])
    consumer = broker.consume(["a"], limit=100)
    got = receive(consumer, 100)
    acks: list[int] = []
    ack_frame = codec.ack_frame

    def counted(channel: int, tag: int, *, is_multiple: bool = False) -> bytes:
        acks.append(tag)
        return ack_frame(channel, tag, is_multiple=is_multiple)

    monkeypatch.setattr(codec, "ack_frame", counted)

    consumer.settle([(delivery, Done()) for delivery in got])
    consumer.close()

    assert len(acks) == 1
    assert receive_nothing(broker.consume(["a"], limit=1))


def test_what_is_given_back_together_goes_in_one_write(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()
    broker.send([job("a") for _ in range(100)])
    consumer = broker.consume(["a"], limit=100)
    got = receive(consumer, 100)
    writes: list[int] = []
    write = AmqpConnection.write

    def counted(connection: AmqpConnection, frames: bytes) -> None:
        writes.append(frames.count(b"\x00\x3c\x00\x78"))
        write(connection, frames)

    monkeypatch.setattr(AmqpConnection, "write", counted)

    consumer.settle([(delivery, Released()) for delivery in got])
    consumer.close()

    assert max(writes) == 100
    again = receive(broker.consume(["a"], limit=100), 100)
    assert {delivery.message.id for delivery in again} == {delivery.message.id for delivery in got}


def test_deliveries_take_none_of_pikas_steps(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    broker = world.open()
    broker.send([job("a") for _ in range(100)])
    passed: list[object] = []
    monkeypatch.setattr(PikaChannel, "_on_deliver", lambda *arguments: passed.append(arguments))

    got = receive(broker.consume(["a"], limit=100), 100)

    assert len(got) == 100
    assert passed == []


def test_a_message_that_kills_pikas_decoder_is_delivered(world: RabbitWorld) -> None:
    broker = world.open()
    broker.declare([Queue(name="a")])
    table = b"\x04whenT" + struct.pack(">Q", 2**63)
    data = struct.pack(">H", 1 << 13) + struct.pack(">I", len(table)) + table
    with world.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish("", world.stored("a"), b"poison", Raw(data))

    consumer = broker.consume(["a"], limit=1)
    (delivery,) = receive(consumer, 1)

    assert (delivery.message.body, delivery.message.headers["when"], delivery.returns) == (b"poison", 2**63, 0)
    consumer.settle([(delivery, Dead("unreadable", "x"))])
    until(lambda: len(broker.dead("a", limit=1)) == 1)
    assert receive_nothing(consumer)


def test_a_message_without_any_property_is_delivered(world: RabbitWorld) -> None:
    broker = world.open()
    broker.declare([Queue(name="a", type="classic")])
    with world.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish("", world.stored("a"), b"Pune........")

    (delivery,) = receive(broker.consume(["a"], limit=1), 1)

    assert delivery.message.text == "Pune........"
    assert delivery.message.id


def test_a_foreign_message_that_would_act_again_is_retried_and_buried_whole(world: RabbitWorld) -> None:
    broker = world.open()
    broker.declare([Queue(name="a"), Queue(name="copies")])
    properties = pika.BasicProperties(
        expiration="100000", user_id="guest", headers={"CC": [world.stored("copies")], "mine": 1}
    )
    with world.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish(world.stored("dibs"), world.stored("a"), b"x", properties)
    consumer = broker.consume(["a"], limit=1)

    (delivery,) = receive(consumer, 1)
    consumer.settle([(delivery, RetryIn(0.0, delivery.message))])
    (again,) = receive(consumer, 1)
    consumer.settle([(again, Dead("failed", "boom"))])
    until(lambda: len(broker.dead("a", limit=1)) == 1)

    (letter,) = broker.dead("a", limit=1)
    assert letter.message.headers == delivery.message.headers == {"CC": [world.stored("copies")], "mine": 1}
    assert letter.message.properties == {"expiration": "100000", "user_id": "guest"}
    assert len(receive_exactly(broker.consume(["copies"], limit=5), 1)) == 1


def test_a_queue_that_is_deleted_under_a_consumer_is_made_again(world: RabbitWorld) -> None:
    broker = world.open()
    consumer = broker.consume(["a", "b"], limit=2)
    broker.send([job("b", b"held")])
    (held,) = receive(consumer, 1, limit=2)

    with world.channel() as channel:
        channel.queue_delete(world.stored("a"))
    until(lambda: {queue.name: queue.consumers for queue in broker.queues()} == {"a": 1, "b": 1})
    broker.send([job("a", b"after")])

    (delivery,) = receive(consumer, 1)
    assert delivery.message.body == b"after"
    consumer.settle([(held, Done()), (delivery, Done())])


def test_who_may_not_read_is_told_so(world: RabbitWorld, rabbit_node: Node) -> None:
    world.open().send([job("a")])

    with rabbit_node.user("writer", configure="^$", write=".*", read="^$") as url:
        broker = connect(url, namespace=world.namespace, may_declare=False)
        consumer = broker.consume(["a"], limit=1)
        with pytest.raises(AccessRefused, match="access to queue"):
            receive(consumer, 1)
        broker.close()


def test_closing_waits_for_outcomes_that_are_on_their_way(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a") for _ in range(50)])
    consumer = broker.consume(["a"], limit=50)
    got = receive(consumer, 50)

    consumer.settle([(delivery, Dead("failed", "boom")) for delivery in got])
    consumer.close()

    assert len(broker.dead("a", limit=100)) == 50
    assert receive_nothing(broker.consume(["a"], limit=1))


def test_an_outcome_that_can_not_be_stored_leaves_the_job_in_its_queue(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.send([job("a", b"first"), job("a", b"second")])
    consumer = broker.consume(["a"], limit=2)
    got = receive(consumer, 2)

    with rabbit_node.alarm():
        consumer.settle([(delivery, Dead("failed", "boom")) for delivery in got])
        consumer._timeout = 1.0
        consumer.close()
        left = receive(broker.consume(["a"], limit=2), 2)

    assert {delivery.message.body for delivery in left} == {b"first", b"second"}


def test_channels_that_are_opened_anew_leave_none_behind(world: RabbitWorld) -> None:
    consumer = world.open().consume(["a"], limit=1)
    assert isinstance(consumer, RabbitConsumer)
    receiver = consumer._receiver
    until(lambda: receiver.presence is not None and receiver.presence._counting is not None)
    receive_nothing(consumer)
    connection = receiver.link._connection
    assert connection is not None
    before = len(connection._channels)

    for _ in range(3):
        session = receiver._subscriptions["a"].session
        break_channel(consumer)
        until(lambda: receiver._subscriptions["a"].session not in {session, None})  # noqa: B023 -- waited for
    receive_nothing(consumer)

    until(lambda: len(connection._channels) <= before)


def test_closing_hides_no_fault_of_what_it_waits_for(world: RabbitWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    consumer = world.open().consume(["a"], limit=1)
    assert isinstance(consumer, RabbitConsumer)
    assert consumer.receive(1) == []

    async def fail(connection: AmqpConnection) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(consumer._receiver, "finish", fail)

    with pytest.raises(ZeroDivisionError):
        consumer.close()
    consumer._receiver.link.close()


def test_a_closed_consumer_says_so(world: RabbitWorld) -> None:
    consumer = world.open().consume(["a"], limit=1)
    consumer.close()

    with pytest.raises(DibsError, match="closed"):
        consumer.receive(1)


def test_all_comes_back_by_itself_when_the_server_is_killed(
    world: RabbitWorld, rabbit_node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    broker = world.open(handover_timeout=3 * TIMEOUT)
    broker.send([job("a", str(number).encode()) for number in range(20)])
    consumer = broker.consume(["a"], limit=3)
    held = receive(consumer, 3)

    rabbit_node.kill()
    sending = threading.Thread(target=broker.send, args=([job("a", b"during the outage")],), name="sender")
    sending.start()
    assert receive_nothing(consumer)
    rabbit_node.start()
    sending.join(TIMEOUT)
    consumer.settle([(delivery, Done()) for delivery in held])

    bodies = [delivery.message.body for delivery in held]
    while len(bodies) < 21:
        (delivery,) = receive(consumer, 1)
        bodies.append(delivery.message.body)
        consumer.settle([(delivery, Done())])
    assert not sending.is_alive()
    assert set(bodies) == {str(number).encode() for number in range(20)} | {b"during the outage"}
    said = [record.getMessage() for record in caplog.records]
    assert sum("No connection" in text for text in said) == 2  # one for each connection, not for each try
    assert not [record for record in caplog.records if record.name.startswith("pika")]


def test_an_enqueue_that_finds_no_server_in_time_says_that_nothing_is_stored(world, rabbit_node):
    with (
        Proxy(rabbit_node.port) as proxy,
        contextlib.closing(connect(proxy.url(), namespace=world.namespace)) as broker,
    ):
        broker.send([job("a", b"before")])

        proxy.refuse()
        proxy.cut()
        until(lambda: broker._producer().link.trouble is not None)
        with mock.patch.object(broker, "_timeout", 0.5), pytest.raises(DibsError, match=r"can't be reached|was lost"):
            broker.send([job("a", b"never")])
        proxy.accept()
        broker.send([job("a", b"after")])

    got = receive_exactly(world.open().consume(["a"], limit=9), 2)
    assert {delivery.message.body for delivery in got} == {b"before", b"after"}
