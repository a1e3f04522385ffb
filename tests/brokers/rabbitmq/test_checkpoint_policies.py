"""Checkpoint queues and start marks under the server's policies."""

from contextlib import closing, suppress

import pytest
from pika.exceptions import ChannelClosedByBroker

from dibs.brokers.rabbitmq.queues.consumer import checkpoint_queues, checkpoints, start_marks
from dibs.brokers.rabbitmq.queues.consumer.checkpoint_queues import queue_of
from dibs.brokers.rabbitmq.queues.topology import Names
from tests.brokers.rabbitmq.checkpointing import kill, start, store, take
from tests.conformance.saving import values
from tests.support.rabbitmq.checkpoint_queues import queues
from tests.support.start_marks import mark
from tests.support.waiting import job, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases

EMPTIED = "If a policy sets message-ttl, max-length or max-length-bytes for"
DELETED = "If a policy sets expires for"
ARGUMENTS_OF_0_4_0 = {"x-queue-type": "classic", "x-max-length": 1, "x-expires": 604_800_000}


@pytest.fixture
def world(rabbit_node, monkeypatch):
    monkeypatch.setattr(checkpoints, "FIRST_WRITE", 0.0)
    with closing(RabbitWorld(rabbit_node)) as made:
        yield made


@pytest.fixture
def renews_often(monkeypatch):
    monkeypatch.setattr(checkpoint_queues, "_FIRST_RENEWAL", 0.05)
    for module in checkpoint_queues, start_marks:
        monkeypatch.setattr(module, "RENEWAL_INTERVAL", 0.05)


@pytest.fixture
def operators(world):
    """The name of an exchange and of a queue that collects its messages."""
    name = f"operators-{world.namespace}"
    with world.channel() as channel:
        channel.exchange_declare(name, "fanout", auto_delete=True)
        channel.queue_declare(name, durable=True)
        channel.queue_bind(name, name)
    yield name
    with world.channel() as channel:
        channel.queue_delete(name)


def policy(world, definition, **options):
    return world._node.policy(f"^{world.namespace}.dibs.checkpoint", definition, **options)


def count(world, queue):
    with world.channel() as channel:
        return channel.queue_declare(queue, passive=True).method.message_count


def queue_of_job(world, delivery):
    return queue_of(delivery.message, Names(world.namespace))


@pytest.mark.parametrize(
    "definition",
    [
        {},
        {"dead-letter-routing-key": "dead", "max-length": 1000, "max-length-bytes": 10**6},
        {"overflow": "reject-publish"},
        {"overflow": "reject-publish-dlx"},
        {"message-ttl": 3_600_000, "expires": 3_600_000},
    ],
    ids=lambda definition: "+".join(f"{key}={value}" for key, value in definition.items()) or "alone",
)
def test_a_job_continues_under_a_dead_letter_policy_and_no_value_leaves(world, operators, caplog, definition):
    with policy(world, {"dead-letter-exchange": operators} | definition):
        broker, consumer, delivery = start(world)
        store(consumer, store(consumer, delivery, last=1), last=2)
        kill(consumer)

        assert values(take(broker)[1].message) == {"last": 2}

    assert count(world, operators) == 0
    assert "heckpoints" not in caplog.text


@pytest.mark.usefixtures("renews_often")
@pytest.mark.parametrize("limit", [{"message-ttl": 0}, {"max-length": 0}, {"max-length-bytes": 5}], ids=str)
def test_a_policy_that_drops_the_value_is_named_once_and_gets_no_value(world, operators, caplog, limit):
    with policy(world, {"dead-letter-exchange": operators}), policy(world, limit, is_operators=True):
        _, consumer, delivery = start(world)

        delivery = store(consumer, delivery, last=1)
        until(lambda: EMPTIED in caplog.text)
        store(consumer, delivery, last=2)

    assert caplog.text.count(EMPTIED) == 1
    assert count(world, operators) == 0


def test_a_worker_that_finds_no_value_in_the_queue_of_a_killed_job_names_the_policies(world, caplog):
    broker, consumer, delivery = start(world)
    store(consumer, delivery, last=1)
    kill(consumer)
    with world.channel() as channel:
        channel.queue_purge(queue_of_job(world, delivery))

    assert values(take(broker)[1].message) == {}
    assert EMPTIED in caplog.text


@pytest.mark.usefixtures("renews_often")
@pytest.mark.parametrize("is_redelivered", [False, True])
def test_a_value_whose_queue_has_expired_is_stored_again_without_a_save(world, caplog, is_redelivered):
    broker, consumer, published = start(world)
    store(consumer, published, last=1)
    if is_redelivered:
        kill(consumer)
        consumer, again = take(broker)
        until(lambda: consumer._checkpoints.jobs[again.receipt].queue.written)

    with policy(world, {"expires": 1}):
        until(lambda: DELETED in caplog.text)

    def is_stored():
        with suppress(ChannelClosedByBroker):  # the queue is missing, or the policy has just expired it again
            return count(world, queue_of_job(world, published))
        return 0

    until(is_stored)
    kill(consumer)
    assert values(take(broker)[1].message) == {"last": 1}


def test_a_queue_of_0_4_0_is_read_and_then_replaced(world, operators, caplog):
    broker, consumer, published = start(world)
    store(consumer, published, last=1)
    kill(consumer)
    name = queue_of_job(world, published)
    with world.channel() as channel:
        channel.confirm_delivery()
        _, _, value = channel.basic_get(name, auto_ack=True)
        channel.queue_delete(name)
        channel.queue_declare(name, durable=True, arguments=ARGUMENTS_OF_0_4_0)
        channel.basic_publish("", name, value)

    with policy(world, {"dead-letter-exchange": operators}):
        consumer, again = take(broker)
        assert values(again.message) == {"last": 1}
        store(consumer, again, last=2)
        kill(consumer)

        assert values(take(broker)[1].message) == {"last": 2}

    assert count(world, operators) == 0
    assert "heckpoints" not in caplog.text


@pytest.mark.usefixtures("renews_often")
def test_a_start_mark_that_has_expired_is_stored_again_and_the_policy_is_named(world, caplog):
    broker = world.open()
    broker.send([job("a")])
    consumer, delivery = take(broker)
    assert mark(consumer, delivery) == "stored"

    with policy(world, {"expires": 1}):
        until(lambda: DELETED in caplog.text)

    until(lambda: queues(world))
    kill(consumer)
    assert mark(*take(broker)) == "found"
    assert caplog.text.count(DELETED) == 1
