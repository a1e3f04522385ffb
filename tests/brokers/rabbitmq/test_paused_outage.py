"""A paused queue gets no consumer, and must still end the error of its outage."""

from contextlib import closing

from dibs.brokers import faults
from dibs.brokers.rabbitmq.queues.consumer import subscription
from dibs.model.backoff import Backoff
from tests.support.waiting import job, receive, until
from tests.support.worlds_rabbitmq import RabbitWorld


def test_a_queue_that_comes_back_while_paused_is_no_longer_an_error(rabbit_node, monkeypatch):
    monkeypatch.setattr(faults, "LASTS_AFTER", 0)
    monkeypatch.setattr(faults, "OVER_AFTER", 0)
    monkeypatch.setattr(subscription, "_BACKOFF", Backoff(first=0.05, limit=0.05))
    with closing(RabbitWorld(rabbit_node)) as world:
        broker = world.open()
        with world.channel() as channel:
            channel.queue_declare(world.stored("a"), durable=True, exclusive=True)
            consumer = broker.consume(["a"], limit=1)
            broker.pause("a")
            until(lambda: consumer._receiver._subscriptions["a"].is_paused)
            assert "Queue 'a' is unavailable" in str(consumer.faults.lasting())

        until(lambda: consumer.faults.lasting() is None)

        broker.resume("a")
        broker.send([job("a")])
        assert receive(consumer, 1)
