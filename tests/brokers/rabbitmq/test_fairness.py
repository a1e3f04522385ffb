"""Queues that keep a worker busy do not starve a queue that has no subscription at the moment."""

from contextlib import closing

import pytest

from dibs.brokers.rabbitmq.queues.consumer import receiver, subscription
from dibs.model.backoff import Backoff
from dibs.outcome import Done
from tests.support.waiting import job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld


@pytest.fixture
def world(rabbit_node):
    with closing(RabbitWorld(rabbit_node)) as made:
        yield made


@pytest.mark.parametrize("cause", ["waits for its turn", "has a new channel"])
def test_a_queue_is_served_while_others_fill_every_free_slot(world, monkeypatch, cause):
    monkeypatch.setattr(subscription, "_BACKOFF", Backoff(first=0.01, limit=8))
    broker = world.open()
    broker.send([job("first")])
    consumer = broker.consume(["first", "quiet", "busy", "busier"], limit=1)
    (running,) = receive(consumer, 1)
    inner = consumer._receiver
    quiet = inner._subscriptions["quiet"]
    until(lambda: [info.consumers for info in broker.queues()][:2] == [1, 1])
    if cause == "has a new channel":
        until(lambda: quiet._consumers)
        session = quiet.session
        inner.link.post(session.channel.raw.close)
        until(lambda: quiet.session not in (None, session))
    broker.send([job("quiet")])
    until(lambda: quiet.generation > 0 and not quiet.session.open)
    monkeypatch.setattr(receiver, "PICKUP_TIMEOUT", 3600)  # as if every job were short
    broker.send([job(queue) for queue in ("busy", "busier") for _ in range(100)])

    for _ in range(150):
        until(lambda: inner.mailbox._arrived)
        consumer.settle([(running, Done())])
        (running,) = consumer.receive(1)
        if running.message.queue == "quiet":
            break

    assert running.message.queue == "quiet"
