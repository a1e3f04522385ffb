"""Dead letters of a chosen age, on any broker."""

from contextlib import closing

from dibs.brokers.contract import Queue
from dibs.brokers.move_contract import MoveItem
from dibs.model.message import now_ms
from dibs.outcome import DeadLetter
from tests.support.waiting import job, until

DAY = 86_400


def lay(broker, queue, age, count=1, **fields):
    """Store letters that died `age` seconds ago, and return their ids."""
    broker.declare([Queue(name=queue)])
    total, died = count_dead(broker, queue) + count, now_ms() - int(age * 1000)
    messages = [job(queue, **fields) for _ in range(count)]
    letters = [DeadLetter(message=message, reason="failed", error="boom", died=died) for message in messages]
    with closing(broker.sink()) as sink:
        sink.begin(0)
        assert not sink.store([MoveItem(message=each.message, letter=each, hold=None) for each in letters])
    until(lambda: count_dead(broker, queue) == total)
    return [message.id for message in messages]


def count_dead(broker, queue):
    return broker.queues([queue], only=True)[0].dead


def dead_ids(broker, queue):
    return [letter.id for letter in broker.each_dead(queue)]
