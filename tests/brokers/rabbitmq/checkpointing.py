"""Starts a job on RabbitMQ, saves its checkpoints and kills its consumer, without a worker."""

import threading

from dibs.model.keys import Keys, with_keys
from dibs.model.message import now_ms
from tests.conformance.saving import resumable, save
from tests.support.waiting import receive, until

WARNING = "Checkpoints of running jobs cannot be kept"
KINDS = {"plain": None, "unique": Keys(unique="a"), "limited": Keys(limit="api", running=1)}


def new_job(kind="plain", **fields):
    message = resumable(**{"enqueued": now_ms(), **fields})
    return message if KINDS[kind] is None else with_keys(message, KINDS[kind])


def take(broker, count=1):
    consumer = broker.consume(["a"], limit=count)
    held = receive(consumer, count)
    consumer.receive(0)
    assert len(held) == count
    return consumer, *held


def start(world, kind="plain", **fields):
    broker = world.open()
    broker.send([new_job(kind, **fields)])
    return broker, *take(broker)


def store(consumer, delivery, **new):
    """Save, and wait for the server's confirm."""
    delivery = save(consumer, delivery, **new)
    until_written(consumer, delivery)
    return delivery


def until_written(consumer, delivery):
    flushed = threading.Event()
    consumer._checkpoints._link().post(flushed.set)
    until(lambda: flushed.is_set() and consumer._checkpoints.jobs[delivery.receipt].queue.unwritten is None)


def kill(consumer):
    """Drop a consumer's connections without a word."""
    consumer.is_closed = True
    for held in consumer._checkpoints.jobs.values():
        if held.writing is not None:
            held.writing.cancel()
    participant = consumer._participant
    if participant is not None:
        participant.close()
    consumer._receiver.link.close(is_heard=False)
    consumer._mailbox.close()
