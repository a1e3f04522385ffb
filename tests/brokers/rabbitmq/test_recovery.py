"""Requeues that dibs causes itself are not mistaken for deaths and do not use up a delivery limit."""

from contextlib import closing

import pytest

from dibs.brokers.rabbitmq.queues.consumer import retry_publisher as records
from dibs.outcome import Done, Released
from dibs.worker.supervisor.crashes import OF_ANY_CAUSE, judge_return
from tests.support.waiting import is_idle_while_full, job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld

pytestmark = pytest.mark.releases


@pytest.fixture
def world(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as made:
        yield made


def take_and_stop(broker):
    with closing(broker.consume(["a"], limit=1)) as consumer:
        (delivery,) = receive(consumer, 1)
    return delivery


def declare_with_one_message(world, arguments):
    with world.channel() as channel:
        channel.queue_declare(world.stored("a"), durable=True, arguments={"x-queue-type": "quorum", **arguments})
        channel.confirm_delivery()
        channel.basic_publish("", world.stored("a"), b"Pune........")


@pytest.mark.parametrize("cause", ["stop", "release", "no room", "pause"])
def test_a_message_that_many_workers_requeue_is_neither_dropped_nor_suspect(world, cause):
    declare_with_one_message(world, {"x-delivery-limit": 4})
    broker = world.open()

    for _ in range(6):
        with closing(broker.consume(["a"], limit=1)) as consumer:
            subscription = consumer._receiver._subscriptions["a"]
            if cause == "no room":
                consumer.receive(1)
                until(lambda subscription=subscription: subscription.generation > 0 and not subscription.session.open)
                continue
            (delivery,) = receive(consumer, 1)
            assert judge_return(delivery, OF_ANY_CAUSE) is None
            if cause == "pause":
                broker.pause("a")
                until(lambda subscription=subscription: subscription.is_paused)
            if cause != "stop":
                consumer.settle([(delivery, Released())])
        broker.resume("a")

    last = take_and_stop(broker)
    assert (last.message.body, last.message.headers) == (b"Pune........", {})
    assert judge_return(last, OF_ANY_CAUSE) is None


def test_requeues_do_not_hide_a_job_that_kills_workers(world):
    broker = world.open()
    broker.send([job("a")])

    for _ in range(OF_ANY_CAUSE.suspect):
        with world.channel() as dying:
            until(lambda: dying.basic_get(world.stored("a"))[0] is not None)
        take_and_stop(broker)
        delivery = take_and_stop(broker)

    marked = judge_return(delivery, OF_ANY_CAUSE).message
    assert (marked.is_suspect, marked.returns, marked.crashes) == (True, 0, 0)


@pytest.mark.parametrize("obstacle", ["no binding", "full queue"])
def test_a_message_that_cannot_be_copied_is_requeued(world, monkeypatch, obstacle):
    monkeypatch.setattr(records, "_TIMEOUT", 0.1)
    declare_with_one_message(world, {})
    world.open().consume(["other"], limit=1)
    if obstacle == "full queue":
        with world.channel() as channel:
            full = {"x-max-length": 0, "x-overflow": "reject-publish"}
            channel.queue_declare(world.stored("full"), durable=True, arguments=full)
            channel.queue_bind(world.stored("full"), world.stored("dibs"), world.stored("a"))
    consumer = world.open(may_declare=False).consume(["a"], limit=1)

    for _ in range(4):
        (delivery,) = receive(consumer, 1)
        consumer.settle([(delivery, Released())])

    assert delivery.message.body == b"Pune........"


def test_queues_with_a_backlog_take_turns_instead_of_being_requeued(world):
    broker, queues = world.open(), list("abcdef")
    broker.send([job(queue) for queue in queues for _ in range(3)])
    consumer = broker.consume(queues, limit=1)

    served = []
    for _ in range(18):
        (delivery,) = receive(consumer, 1)
        served.append(delivery.message.queue)
        assert is_idle_while_full(consumer, within=0.08)
        consumer.settle([(delivery, Done())])

    assert set(served[:15]) == set(queues)
    assert sum(subscription._received for subscription in consumer._receiver._subscriptions.values()) <= 2.5 * len(
        served
    )
