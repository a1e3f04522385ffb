"""When `--burst` and `app.drain()` may end, if one of their queues cannot be counted."""

import pytest

from dibs.brokers.contract import are_drained
from dibs.outcome import Done
from tests.support.waiting import job, receive, until

pytestmark = pytest.mark.parametrize("world", ["rabbitmq"], indirect=True)


def is_drained(broker, consumer):
    assert consumer.receive(1) == []
    return are_drained(broker.queues(["a", "b"]), ["a", "b"])


def test_a_queue_that_is_unavailable_is_not_drained(world):
    broker = world.open()
    with world.channel() as channel:
        channel.queue_declare(world.stored("b"), durable=True, exclusive=True)
        consumer = broker.consume(["a", "b"], limit=1)
        until(lambda: consumer.receive(1) == [] and are_drained(broker.queues(), ["a"]))

        assert not is_drained(broker, consumer)
        assert [info.name for info in world.open().queues(["a", "b"])] == ["a"]

    until(lambda: is_drained(broker, consumer))


def test_a_queue_that_does_not_exist_is_drained(world):
    world.open().send([job("a")])
    broker = world.open(may_declare=False)
    consumer = broker.consume(["a", "b"], limit=1)
    consumer.settle([(delivery, Done()) for delivery in receive(consumer, 1)])

    until(lambda: is_drained(broker, consumer))
