"""Sends, receives and settles jobs by the broker's own calls, without a worker."""

from dibs.brokers.contract import Broker, Consumer
from dibs.model.message import Delivery, Message
from dibs.outcome import Done, Outcome, Run
from tests.support.waiting import job, receive


def take(broker: Broker, *messages: Message) -> tuple[Consumer, list[Delivery]]:
    """Hand over these jobs of one queue and receive them, in their order."""
    broker.send(messages)
    consumer = broker.consume([messages[0].queue], limit=len(messages))
    got = {each.message.id: each for each in receive(consumer, len(messages))}
    return consumer, [got[message.id] for message in messages]


def settle(broker: Broker, *settled: tuple[Message, Outcome]) -> None:
    """Hand over these jobs and settle them all in one batch."""
    broker.send([message for message, _ in settled])
    queues = list(dict.fromkeys(message.queue for message, _ in settled))
    consumer = broker.consume(queues, limit=len(settled))
    got = {each.message.id: each for each in receive(consumer, len(settled))}
    consumer.settle([(got[message.id], outcome) for message, outcome in settled])
    consumer.close()


def done(task, started, duration, queue="a"):
    return job(queue, task=task), Done(run=Run(started, started + duration))
