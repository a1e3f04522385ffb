"""Dead letters as another AMQP client would publish them."""

import pika

from dibs.brokers.contract import Broker, Queue
from dibs.model.selection import EVERY, Selection
from tests.support.waiting import until
from tests.support.worlds_rabbitmq import RabbitWorld


def lay(world: RabbitWorld, count: int) -> list[str]:
    """Put so many dead letters into queue "a" as another client would, and return their ids."""
    ids = [f"{number:05}" for number in range(count)]
    with world.channel() as channel:
        for number, job_id in enumerate(ids):
            reason = "crashed" if number % 2 else "failed"
            properties = pika.BasicProperties(
                message_id=job_id, delivery_mode=2, headers={"dibs-reason": reason, "dibs-error": "boom"}
            )
            channel.basic_publish("", world.stored("a.dead"), b"x" * 100, properties)
        until(lambda: channel.queue_declare(world.stored("a.dead"), passive=True).method.message_count == count)
    return ids


def seen(broker: Broker, selection: Selection = EVERY) -> list[str]:
    """Return the ids of all dead letters that are meant."""
    return [letter.message.id for letter in broker.each_dead("a", selection)]


def open_empty(world: RabbitWorld) -> Broker:
    """Return a handle, with the queue "a" made."""
    broker = world.open()
    broker.declare([Queue(name="a")])
    return broker


def publish(world, *properties):
    with world.channel() as channel:
        channel.confirm_delivery()
        for each in properties:
            channel.basic_publish("", world.stored("a.dead"), b"x", pika.BasicProperties(**each))
