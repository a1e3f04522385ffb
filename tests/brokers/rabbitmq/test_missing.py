"""Consuming from several queues of which one is missing, or not ours to read: the others are worked on meanwhile."""

import asyncio
from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace

import pytest
from pika.channel import Channel as PikaChannel

from dibs.brokers import connect
from dibs.brokers.contract import Consumer, Queue
from dibs.brokers.rabbitmq.queues.consumer import subscription
from dibs.brokers.rabbitmq.queues.consumer.consumer import RabbitConsumer
from dibs.brokers.rabbitmq.queues.consumer.held import ChannelSession
from dibs.errors import BrokerError
from dibs.model.backoff import Backoff
from dibs.outcome import Done
from tests.support.rabbit_node import Node
from tests.support.waiting import job, receive, receive_nothing, until
from tests.support.worlds_rabbitmq import RabbitWorld


@pytest.fixture
def world(rabbit_node: Node) -> Iterator[RabbitWorld]:
    """A namespace of its own."""
    world = RabbitWorld(rabbit_node)
    yield world
    world.close()


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(subscription, "_BACKOFF", Backoff(first=0.1, limit=8))


def session(consumer: Consumer) -> ChannelSession | None:
    """Return the channel by which it has its jobs, with what is held there."""
    assert isinstance(consumer, RabbitConsumer)
    return consumer._receiver._subscriptions["a"].session


def is_subscribed(consumer: Consumer) -> bool:
    """Tell whether it counts on more to come."""
    assert isinstance(consumer, RabbitConsumer)
    return any(each._consumers for each in consumer._receiver._subscriptions.values())


def delete(world: RabbitWorld, queue: str) -> None:
    """Delete a queue, as an operator does."""
    with world.channel() as channel:
        channel.queue_delete(world.stored(queue))


def test_a_queue_that_is_missing_costs_the_others_none_of_their_jobs(world: RabbitWorld) -> None:
    broker = world.open()
    broker.declare([Queue(name="b")])
    broker.send([job("a", b"held")])
    consumer = world.open(may_declare=False).consume(["a", "b"], limit=3)
    (held,) = receive(consumer, 1)
    other = world.open().consume(["a"], limit=1)
    assert receive_nothing(other)

    delete(world, "b")

    assert receive_nothing(other, within=0.5)
    other.close()
    broker.send([job("a", b"next")])
    (following,) = receive(consumer, 1)
    broker.send([job("b", b"made again")])
    (late,) = receive(consumer, 1)
    assert [delivery.message.body for delivery in (following, late)] == [b"next", b"made again"]
    consumer.settle([(delivery, Done()) for delivery in (held, following, late)])


def test_a_queue_that_is_not_made_yet_costs_the_others_nothing(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a")])
    consumer = world.open(may_declare=False).consume(["a", "b"], limit=2)
    before = session(consumer)
    receive(consumer, 1)

    broker.send([job("b", b"made")])

    (made,) = receive(consumer, 1)
    assert made.message.body == b"made"
    assert session(consumer) is before


def test_a_queue_that_was_deleted_while_a_worker_was_full_costs_it_no_job(world: RabbitWorld) -> None:
    broker = world.open()
    broker.send([job("a"), job("a")])
    consumer = broker.consume(["a", "b"], limit=2)
    before, held = session(consumer), receive(consumer, 2)
    broker.send([job("b")])
    until(lambda: not is_subscribed(consumer))  # nobody took what came, so it was given back

    delete(world, "b")
    consumer.settle([(held.pop(), Done())])
    broker.send([job("a", b"next")])

    (following,) = receive(consumer, 1)
    assert following.message.body == b"next"
    consumer.settle([(following, Done())])
    broker.send([job("b", b"after")])
    (after,) = receive(consumer, 1)
    assert after.message.body == b"after"
    assert session(consumer) is before


def test_workers_try_a_missing_queue_at_different_moments(world, monkeypatch):
    pauses = []

    async def sleep(seconds):
        if seconds != subscription._ANSWER_TIMEOUT:
            pauses.append(seconds)
        await asyncio.sleep(seconds)

    monkeypatch.setattr(subscription, "asyncio", SimpleNamespace(**{**vars(asyncio), "sleep": sleep}))
    world.open().consume(["a"], limit=1)

    for _ in range(3):
        world.open(may_declare=False).consume(["a", "b"], limit=1).receive(1)

    until(lambda: len(pauses) >= 3)
    assert len(set(pauses[:3])) == 3


def finish(consumer, queue):
    (delivery,) = receive(consumer, 1)
    assert delivery.message.queue == queue
    consumer.settle([(delivery, Done())])


@pytest.mark.releases
@pytest.mark.parametrize("exclusive", ["queue", "consumer"])
@pytest.mark.parametrize("queues", [["b", "a"], ["b"]])
def test_a_queue_in_exclusive_use_is_skipped_until_it_is_free(world, caplog, exclusive, queues):
    broker = world.open()
    broker.send([job("a")])
    with world.channel() as channel:
        channel.queue_declare(world.stored("b"), durable=True, exclusive=exclusive == "queue")
        channel.basic_consume(world.stored("b"), print, exclusive=True)

        consumer = broker.consume(queues, limit=1)
        if "a" in queues:
            finish(consumer, "a")
        until(lambda: consumer.receive(1) == [] and "is back. queue=b" in caplog.text)
    broker.send([job("b")])

    finish(consumer, "b")
    assert "queue=a" not in caplog.text


@pytest.mark.releases
def test_queues_that_close_their_consumers_connection_do_not_starve_the_others(world, monkeypatch, caplog):
    bad, consume, refusals = {world.stored("b"), world.stored("c")}, PikaChannel.basic_consume, []

    def consume_or_break(channel, queue, *args, **options):
        if queue not in bad:
            return consume(channel, queue, *args, **options)
        refusals.append(queue)
        return channel.basic_qos(prefetch_size=1)  # the server answers by closing the connection

    monkeypatch.setattr(PikaChannel, "basic_consume", consume_or_break)
    broker = world.open()
    broker.send([job("b")])
    consumer = broker.consume(["b", "c", "a"], limit=1)
    until(lambda: consumer.receive(1) == [] and all(f"is back. queue={name}" in caplog.text for name in "bc"))
    broker.send([job("a")])
    finish(consumer, "a")
    before, seen = session(consumer), len(refusals)

    until(lambda: len(refusals) > seen + 1)
    bad.clear()

    finish(consumer, "b")
    assert session(consumer) is before


def test_a_queue_that_does_not_answer_holds_up_no_other(world, monkeypatch, caplog):
    consume, stuck = PikaChannel.basic_consume, []

    def consume_or_hang(channel, queue, *args, **options):
        call = partial(consume, channel, queue, *args, **options)
        return stuck.append(call) if queue == world.stored("b") and not stuck else call()

    monkeypatch.setattr(PikaChannel, "basic_consume", consume_or_hang)
    monkeypatch.setattr(subscription, "_ANSWER_TIMEOUT", 0.2)
    broker = world.open()
    broker.send([job("a"), job("a"), job("b")])
    consumer = broker.consume(["b", "a"], limit=1)

    finish(consumer, "a")
    finish(consumer, "a")
    until(lambda: "queue=b error=no answer" in caplog.text)
    consumer._receiver.link.post(stuck[0])

    finish(consumer, "b")


def test_a_consume_that_silences_the_connection_is_retried_on_another_one(world, monkeypatch):
    consume = PikaChannel.basic_consume

    def consume_or_silence(channel, queue, *args, **options):
        if queue == world.stored("b"):
            channel.connection._on_data_available = lambda _: None
        return consume(channel, queue, *args, **options)

    monkeypatch.setattr(PikaChannel, "basic_consume", consume_or_silence)
    monkeypatch.setattr(subscription, "_ANSWER_TIMEOUT", 0.2)
    broker = world.open()
    consumer = broker.consume(["b", "a"], limit=1)
    silenced = session(consumer)
    until(lambda: consumer.receive(1) == [] and session(consumer) not in {None, silenced})

    for _ in range(3):
        broker.send([job("a")])
        finish(consumer, "a")


def test_a_consumer_may_have_more_queues_than_a_connection_has_channels(world, rabbit_node):
    broker, queues = world.open(), list("abcdefghijklmnopq")
    broker.declare([Queue(name=queue, type="classic") for queue in queues])
    broker.send([job(queue) for queue in queues])

    rabbit_node.eval("application:set_env(rabbit, channel_max, 16).")
    try:
        got = receive(broker.consume(queues, limit=len(queues)), len(queues))
    finally:
        rabbit_node.eval("application:set_env(rabbit, channel_max, 2047).")

    assert sorted(delivery.message.queue for delivery in got) == queues


@pytest.mark.releases
@pytest.mark.parametrize("kind", ["classic", "plain-quorum"])
@pytest.mark.parametrize("may_declare", [True, False])
def test_a_queue_of_an_unexpected_type_is_consumed(world, caplog, kind, may_declare):
    broker = world.open()
    broker.declare([Queue(name="a", type=kind)])
    broker.send([job("a")])

    finish(world.open(may_declare=may_declare).consume(["a"], limit=1), "a")

    assert "PRECONDITION_FAILED - invalid arg" not in caplog.text


def test_a_queue_that_may_not_be_read_is_left_out_until_it_may(world: RabbitWorld, rabbit_node: Node) -> None:
    broker = world.open()
    broker.declare([Queue(name="a"), Queue(name="b")])
    readable = rf"^{world.namespace}\.(a|dibs.*)$"
    with rabbit_node.user("worker", configure=".*", write=".*", read=readable) as url:
        worker = connect(url, namespace=world.namespace, may_declare=False)
        consumer = worker.consume(["a", "b"], limit=2)
        first = session(consumer)
        broker.send([job("a"), job("b")])

        receive(consumer, 1)
        assert receive_nothing(consumer, within=0.5)
        everything = '<<".*">>, ' * 3
        rabbit_node.eval(
            f'rabbit_auth_backend_internal:set_permissions(<<"worker">>, <<"/">>, {everything}<<"test">>).'
        )

        (late,) = receive(consumer, 1)
        assert late.message.queue == "b"
        assert session(consumer) is first
        worker.close()


def test_who_has_no_queue_left_is_told_why(world: RabbitWorld) -> None:
    world.open().send([job("other")])
    consumer = world.open(may_declare=False).consume(["a", "b"], limit=1)

    with pytest.raises(BrokerError, match="no queue"):
        receive(consumer, 1)

    world.open().declare([Queue(name="a")])
    until(lambda: _is_well(consumer))


def _is_well(consumer: Consumer) -> bool:
    try:
        consumer.receive(1)
    except BrokerError:
        return False
    return True
