"""Shortens the timeouts of a RabbitMQ broker or consumer that is already open."""

from unittest import mock

from dibs.brokers.contract import Consumer
from dibs.brokers.rabbitmq.queues.consumer.consumer import RabbitConsumer


def short_timeout(broker, seconds):
    """Shorten `handover_timeout` for a call that must time out, so that the other calls need not beat it."""
    return mock.patch.object(broker, "_timeout", seconds)


def hurry(consumer: Consumer, timeout: float = 0.4) -> None:
    """Let the consumer know of so short a timeout, as the server tells it when it strikes."""
    assert isinstance(consumer, RabbitConsumer)
    told = Exception(f"delivery acknowledgement on channel 1 timed out. Timeout value used: {timeout * 1000:.0f} ms.")
    consumer._receiver.link.post(lambda: consumer._receiver._renewal.learn(told, is_lease=True))


def relax(consumer: Consumer) -> None:
    """End the hurry: what is held stays as it is from now on."""
    assert isinstance(consumer, RabbitConsumer)
    consumer._receiver._renewal.interval = 3600.0
