"""`Reconciler` for RabbitMQ: a worker's answers to the leader's `decisions/reconciling.py`.

A namespace without a gate has no job that could be changed, so its workers do nothing and know nothing of each other.
"""

import contextlib
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
lazy from concurrent.futures import Future

import msgspec
from msgspec.structs import replace
from pika import exceptions

from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.gate.protocol import Offer, PlainAnswer, PlainQuestion, RevisedJobs, Revision, WorkOrder
from dibs.brokers.rabbitmq.queues.consumer.receiver import Receiver
from dibs.brokers.reconciling import find_standing
from dibs.errors import DibsError
from dibs.model.message import Message
from dibs.schedules.live_workers import tags_of
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import unpack_catalog
lazy from dibs.brokers.rabbitmq.gate.consumer.participant import Participant

#: An answer is split after this many bytes. Amazon MQ allows messages of 512 KiB by default.
_ANSWER_BYTES = 256 * 1024


class RabbitReconciler:
    """See `Reconciler`. `join` returns the worker's part in the gate, or None while there is no gate."""

    def __init__(self, member: Registration, receiver: Receiver, join: Callable[[], Participant | None]) -> None:
        self._receiver = receiver
        self._join = join
        #: `Offer.member`, and `Offer.member_serial`.
        self._declared = replace(member, declared=b""), 1
        self.standing = find_standing(member, ())
        self._is_closed = False
        #: `WorkOrder.member_serial` and `WorkOrder.has_pass` of the last order.
        self._last_order = 0, True
        #: The newest batch, and the one that the worker has taken.
        self._arrived: deque[dict[str, Message]] = deque(maxlen=1)
        self._taken: dict[str, Message] = {}
        self._answering: Future[None] | None = None
        self._show_tags(member)

    def _show_tags(self, member: Registration) -> None:
        if self._receiver.presence is not None:
            self._receiver.presence.tags = sorted(tags_of([member]))

    @property
    def _is_known(self) -> bool:
        """Whether the leader has this worker's catalog."""
        return self._last_order[0] == self._declared[1]

    @property
    def is_caught_up(self) -> bool:
        participant = self._join()
        return participant is None or participant.has_failed or (self._is_known and not self._last_order[1])

    def update(self, member: Registration) -> None:
        self._declared = replace(member, declared=b""), self._declared[1] + 1
        self._show_tags(member)
        if self._join() is None:
            self.standing = find_standing(member, ())
        self.report()

    def take(self) -> Sequence[Message]:
        if self._taken or not self._arrived:
            return ()
        self._taken = self._arrived.pop()
        return list(self._taken.values())

    def store(self, revised: Sequence[Message]) -> None:
        batch, self._taken = self._taken, {}
        if batch and (participant := self._join()) is not None:
            task = next(iter(batch.values())).task or ""
            for jobs in _split(batch, revised):
                participant.link.post(participant.reporter.send, RevisedJobs("", task, jobs))

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self.report()

    def report(self) -> None:
        """Tell the leader about a change."""
        if (participant := self._join()) is not None:
            with contextlib.suppress(DibsError):  # closed meanwhile
                participant.link.post(participant.reporter.report_soon)

    # The methods below run on I/O threads.

    def complete(self, offer: Offer) -> Offer:
        registration, serial = (None, 0) if self._is_known else self._declared
        return replace(offer, reconciles=not self._is_closed, member=registration, member_serial=serial)

    def on_order(self, order: WorkOrder, participant: Participant) -> None:
        last_order = order.member_serial, order.has_pass
        if order.standing is not None and order.standing != self.standing:
            self.standing = order.standing
        if order.batch:
            self._arrived.append(order.batch)
        if order.batch or order.standing is not None or last_order != self._last_order:
            self._last_order = last_order
            self._receiver.mailbox.wake()
        if order.plain_question is not None and (self._answering is None or self._answering.done()):
            with contextlib.suppress(DibsError):  # closed meanwhile
                self._answering = self._receiver.link.begin(partial(self._answer, order.plain_question, participant))

    async def _answer(self, question: PlainQuestion, participant: Participant, connection: AmqpConnection) -> None:
        receiver, empty = self._receiver, set()
        with contextlib.suppress(exceptions.AMQPError, DibsError):  # the leader asks again
            for queue in set(question.queues.values()).intersection(receiver.queues):
                depth = await receiver.topology.probe.depth(connection, receiver.topology.names.stored(queue))
                if depth is None or not depth[0]:
                    empty.add(queue)
        held, tasks = receiver.unacknowledged(), unpack_catalog(self._declared[0].catalog).tasks
        older = {each.task for each in held if (each.enqueued or 0) <= question.since}
        newer = [each for each in held if (each.enqueued or 0) > question.since]
        passed = [
            task
            for task, queue in question.queues.items()
            if queue in empty
            or (
                task in tasks and any(each.queue == queue and each.priority <= tasks[task].priority for each in newer)
            )
        ]
        answer = PlainAnswer("", question.round, passed, [task for task in question.queues if task in older])
        with contextlib.suppress(DibsError):  # closed meanwhile
            participant.link.post(participant.reporter.send, answer)


def _split(batch: dict[str, Message], revised: Sequence[Message]) -> Iterator[dict[str, Revision | None]]:
    """Yield the answer for each token, in parts. Jobs that share an id are left to their executors."""
    by_id = {message.id: message for message in revised}
    counts = Counter(message.id for message in batch.values())
    part: dict[str, Revision | None] = {}
    size_bytes = 0
    for token, job in batch.items():
        new = by_id.get(job.id, job) if counts[job.id] == 1 else job
        part[token] = None if (new.headers, new.due) == (job.headers, job.due) else Revision(new.headers, new.due)
        size_bytes += len(msgspec.msgpack.encode(part[token]))
        if size_bytes >= _ANSWER_BYTES:
            yield part
            part, size_bytes = {}, 0
    if part:
        yield part
