"""Writes to the ledger on a RabbitMQ server, and reads it through a broker."""

import threading
from collections.abc import Sequence

from dibs.brokers import connect
from dibs.brokers.contract import Broker
from dibs.brokers.rabbitmq.broker import RabbitBroker
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Enqueued, Entry
from dibs.brokers.rabbitmq.ledger.ledger import RabbitLedger
from dibs.ledger.job_info import JobSelection
from dibs.model.message import new_id, now_ms
from tests.support.waiting import TIMEOUT
from tests.support.worlds_rabbitmq import RabbitWorld


def open_at(world: RabbitWorld, url: str) -> Broker:
    """Return a handle by another URL."""
    broker = connect(url, namespace=world.namespace)
    assert isinstance(broker, RabbitBroker)
    world._opened.append(broker)
    return broker


def ledger_of(broker: Broker) -> RabbitLedger:
    """Return the broker's ledger, which is RabbitMQ's."""
    assert isinstance(broker.ledger, RabbitLedger)
    return broker.ledger


def writes(broker: Broker) -> bool:
    """Tell whether the index is this broker's to write."""
    return ledger_of(broker)._follower()._index is not None


def write(world: RabbitWorld, said: Sequence[Entry], *, at_a_time: int = 1) -> None:
    """Write entries into the ledger as a stranger would, and wait until they are there."""
    with world.channel() as channel:
        for start in range(0, len(said), at_a_time):
            if start + at_a_time >= len(said):
                channel.confirm_delivery()  # a channel's messages are stored in order
            channel.basic_publish(world.stored("dibs.ledger"), "", entries.encode(said[start : start + at_a_time]))


def enqueue_entry(*, body: bytes = b"{}") -> Enqueued:
    """Return the entry for a job that was enqueued just now."""
    return Enqueued(new_id(), "a", "t", now_ms(), None, None, 4, 86_400_000, False, body)


def ids(broker: Broker) -> set[str]:
    """Return what a broker lists, however often it ends looking because that takes too long."""
    page = broker.ledger.jobs(JobSelection(), limit=100_000)
    found = {job.id for job in page.jobs}
    while page.next is not None:
        page = broker.ledger.jobs(JobSelection(), limit=100_000, after=page.next)
        found |= {job.id for job in page.jobs}
    return found


def wait_for_confirms(broker: Broker) -> None:
    """Wait until the ledger has confirmed all that the broker has written."""
    publisher, is_told = broker._producer(), threading.Event()
    publisher.link.post(publisher.ledger_writer.call_when_told, is_told.set)
    assert is_told.wait(TIMEOUT)


def named(broker: Broker) -> list[str]:
    return [each.worker for each in broker.ledger.workers()]
