"""What a supervisor does for a job that saves or snoozes, done by hand."""

from contextlib import closing

import msgspec
from msgspec.structs import replace

from dibs import Checkpoint, Released, RetryIn
from dibs.ledger.job_info import Note
from dibs.model.checkpoints import UNSAVED, after_snooze, read_saved, with_checkpoint
from dibs.model.headers import CHECKPOINT
from tests.conformance.asking import a_run
from tests.support.waiting import job, receive

HOUR = 3600
ODD = "<img src=x onerror=alert(1)>\x1b[2J\nstatus: s3cret"


def long_work(key, note=None, *, last: Checkpoint[int] = Checkpoint(0)):
    return last.value


def resumable(queue="a", **fields):
    """Return a new job of a task with checkpoints."""
    return with_checkpoint(job(queue, task="long", **fields), UNSAVED)


def start(world, **fields):
    """Return a broker, a consumer, and its delivery of the new job "j"."""
    broker = world.open()
    broker.send([resumable(id="j", **fields)])
    consumer = broker.consume(["a"], limit=4)
    (delivery,) = receive(consumer, 1)
    return broker, consumer, delivery


def values(message):
    """Return the values with which a run of this message starts."""
    return {name: msgspec.json.decode(data) for name, data in read_saved(message.headers).values.items()}


def saved(delivery, **new):
    """Return the delivery after a save that the broker has not been told of."""
    before = read_saved(delivery.message.headers)
    encoded = {name: msgspec.Raw(msgspec.json.encode(value)) for name, value in new.items()}
    header = replace(before, values=encoded, count=before.count + 1).encode()
    return replace(delivery, message=with_checkpoint(delivery.message, header))


def save(consumer, delivery, **new):
    """Tell the broker of a save, and return the new delivery."""
    delivery = saved(delivery, **new)
    consumer.note([(delivery, Note(checkpoint=delivery.message.headers[CHECKPOINT]))])
    return delivery


def hand_over(consumer, delivery):
    consumer.note([(delivery, Note(interrupted=a_run()))])
    consumer.settle([(delivery, Released())])


def snooze(consumer, delivery, delay=0.0, reason="", *, log=(), pause_limit=False):
    again = after_snooze(delivery.message, reason)
    consumer.settle([(delivery, RetryIn(delay, again, a_run(*log), pause_limit, is_snooze=True))])


def snoozed(broker, **fields):
    """Store the job "j", which has saved odd values and snoozed twelve times."""
    broker.send([resumable(id="j", **fields)])
    with closing(broker.consume(["a"], limit=1)) as consumer:
        for delay in [0.0] * 11 + [HOUR]:
            snooze(consumer, saved(receive(consumer, 1)[0], last=41, place={"page": ODD + "w" * 900}), delay, ODD)
