"""Acknowledges and requeues a consumer's messages, and handles lost channels and redeliveries.

An outcome takes three steps: publish the retry or dead letter (`retry_publisher.py`), write the ledger entry
(`outcomes.py`), acknowledge. Runs on the consumer's I/O thread.
"""

import asyncio
import functools
import logging
from collections.abc import Callable, Collection, Iterable, Sequence

from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.queues.consumer.held import ChannelSession, HeldMessage, Key, Replacement
from dibs.brokers.rabbitmq.queues.consumer.mailbox import DeliveryMailbox
from dibs.brokers.rabbitmq.queues.consumer.outcomes import OutcomeBatcher
from dibs.brokers.rabbitmq.queues.consumer.recovery import RequeueCounter, copy_of
from dibs.brokers.rabbitmq.queues.consumer.retry_publisher import Republisher
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.model.message import Message

_log = logging.getLogger("dibs.rabbitmq")


class Acknowledger:
    """Owns the unacknowledged messages of one consumer."""

    def __init__(
        self, names: Names, producer: Callable[[], RabbitProducer], mailbox: DeliveryMailbox, *, memory: int
    ) -> None:
        """Remember `memory` finished messages (the total prefetch), in case they are redelivered."""
        self._mailbox = mailbox
        self._memory = memory
        self._background = BackgroundTasks()
        self.sessions: list[ChannelSession] = []
        self.expected = Redeliveries(memory)
        self.returns = RequeueCounter()
        self.republisher = Republisher(names, producer, self._on_stored, self._on_skipped, mailbox.report)
        self.outcomes = OutcomeBatcher(
            producer, self._acknowledge, lambda: sum(len(session.open) for session in self.sessions)
        )

    def open_session(self, channel: Channel, *, is_lease: bool = False) -> ChannelSession:
        """Start tracking the messages of a channel."""
        session = ChannelSession(channel, memory=self._memory, is_lease=is_lease)
        self.sessions.append(session)
        return session

    def settle(
        self,
        done: Sequence[HeldMessage],
        records: Iterable[tuple[HeldMessage, Replacement]] = (),
        released: Iterable[tuple[HeldMessage, Message]] = (),
    ) -> None:
        """Finish `done`, publish the replacements in `records`, and requeue `released`.

        The outcome of a lost message waits for its redelivery.
        """
        self._end(done)
        for hold, record in records:
            hold.is_over, hold.replacement = True, record
            if hold.session is None:
                self.expected.settle(hold)
            else:
                self.republisher.begin(hold)
        self.requeue(released)

    def requeue(self, released: Iterable[tuple[HeldMessage, Message]]) -> None:
        """Requeue messages.

        A copy is published if a requeue could be mistaken for a death, or would leave the message in a lease queue.
        """
        self.plan_requeue(released)()

    def plan_requeue(self, released: Iterable[tuple[HeldMessage, Message]]) -> Callable[[], None]:
        """Return a function that does as `requeue`. It keeps only the messages that need a copy in memory."""
        holds: list[HeldMessage] = []
        copies: list[tuple[HeldMessage, Replacement]] = []
        for hold, message in released:
            session = hold.session
            if message.is_suspect or (session is not None and session.is_lease):
                copies.append((hold, Replacement(copy_of(hold, message))))
            elif session is None or self.returns.can_requeue(hold, message):
                holds.append(hold)
            else:
                copies.append((hold, Replacement(copy_of(hold, message), is_optional=True)))
        return functools.partial(self._requeue, holds, copies)

    def _requeue(self, holds: list[HeldMessage], copies: list[tuple[HeldMessage, Replacement]]) -> None:
        returned: dict[ChannelSession, list[HeldMessage]] = {}
        for hold, copy in copies:
            if copy.is_optional and hold.session is None:  # the server has requeued it meanwhile
                self.expected.forget(hold)
            else:
                self.settle((), [(hold, copy)])
        for hold in holds:
            if hold.session is None:
                self.expected.forget(hold)
            else:
                self.returns.leave(hold, is_requeue=True)
                returned.setdefault(hold.session, []).append(hold)
        for session, own in returned.items():
            session.requeue(own)

    def lose(self, session: ChannelSession, untaken: Collection[HeldMessage]) -> None:
        """Expect the redelivery of a closed channel's messages, except those that the worker never took."""
        if session not in self.sessions:
            return  # it was empty and about to be closed
        self.sessions.remove(session)
        self._expect_acknowledged(session)
        self._mailbox.mark_lost(session.open.values())
        for hold in session.open.values():
            hold.session = None
            if not session.is_lease:  # a copy returns through its work queue, which has not counted it
                self.returns.leave(hold)
            if hold in untaken:
                continue
            self.expected.lose(hold)
            if hold.is_over:
                self.expected.settle(hold)
                self.republisher.suspend(hold)
                self.outcomes.suspend(hold)

    def recognise(
        self, key: Key | None, session: ChannelSession, tag: int, generation: int, returns: int | None
    ) -> bool:
        """Adopt a delivery if its job is running or finished here. Return False if the job must run.

        `returns` is the server's delivery count.
        """
        hold = None if key is None else self.expected.pop(key)
        if hold is None or key is None:
            return False
        is_lost = hold.session is None
        if is_lost and hold.key != key:  # a late copy: its original has ended or was requeued
            session.channel.raw.basic_ack(tag)
            return True
        if hold.session is not None:
            hold.session.replace(hold)
            self.close_if_done(hold.session)
        hold.key, hold.generation = key, generation
        self.returns.arrive(hold, returns)
        session.take(hold, tag)
        if hold.replacement is not None:
            self.republisher.begin(hold)
        elif hold.is_over:
            self._end([hold])
        elif is_lost:
            _log.info("A running job was redelivered to this worker and continues. job=%s queue=%s", key[1], key[0])
            self._mailbox.mark_redelivered(hold)
        return True

    def unsettled(self, holds: Sequence[HeldMessage]) -> list[tuple[HeldMessage, Message]]:
        """Return those of these messages whose outcome is unknown or not stored yet, as they were received."""
        recorded = [
            (hold, hold.replacement.original or hold.replacement.message)
            for hold in holds
            if hold.replacement is not None
        ]
        taken = self._mailbox.taken()
        return recorded + [(hold, taken[hold].message) for hold in holds if hold in taken]

    def close_if_done(self, session: ChannelSession) -> None:
        """End a lease session whose messages are all gone."""
        if session.is_lease and not (session.open or session.is_filling) and session in self.sessions:
            self.sessions.remove(session)
            self._expect_acknowledged(session)
            self._background.begin(session.channel.close())

    async def close(self) -> None:
        """Requeue all messages and close their channels."""
        self.republisher.give_up()
        channels = [session.channel for session in self.sessions if session.channel.is_open]
        for channel in channels:
            channel.raw.basic_nack(0, multiple=True, requeue=True)
        await asyncio.gather(*(channel.close() for channel in channels))

    def _end(self, holds: Iterable[HeldMessage]) -> None:
        """Write the ledger entries of finished messages, then acknowledge them."""
        recorded: list[HeldMessage] = []
        unrecorded: list[HeldMessage] = []
        for hold in holds:
            hold.is_over = True
            if hold.session is None:
                self.expected.settle(hold)
            elif hold.entry is None:
                recorded.append(hold)
            else:
                unrecorded.append(hold)
        if recorded:
            self._acknowledge(recorded)
        if unrecorded:
            self.outcomes.add(unrecorded)

    def _acknowledge(self, holds: Iterable[HeldMessage]) -> None:
        by_session: dict[ChannelSession | None, list[HeldMessage]] = {}
        for hold in holds:
            if hold.follow_ups and hold.session is not None:
                hold.replacement, *hold.follow_ups = hold.follow_ups
                self.republisher.begin(hold)  # returns here when it is confirmed
            else:
                by_session.setdefault(hold.session, []).append(hold)
        for session, held in by_session.items():
            if session is not None:
                session.acknowledge(held)
                self.close_if_done(session)
                continue
            for hold in held:
                self.expected.settle(hold)

    def _on_stored(self, hold: HeldMessage) -> None:
        if hold.session is not None:
            self._end([hold])

    def _on_skipped(self, hold: HeldMessage) -> None:
        if hold.session is not None:
            self.returns.leave(hold, is_requeue=True)
            hold.session.requeue([hold])

    def _expect_acknowledged(self, session: ChannelSession) -> None:
        for key in session.acknowledged:
            over = HeldMessage(key)
            over.is_over = True
            self.expected.expect(key, over)


class Redeliveries:
    """Messages that this consumer expects and must not run when they arrive.

    These are running jobs whose channel was lost, finished jobs that only need an acknowledgement, and lease copies.
    If another consumer receives one instead, the job runs there again.
    """

    def __init__(self, memory: int) -> None:
        """Remember all running jobs, and at most `memory` other messages."""
        self._memory = memory
        self._lost: dict[Key, HeldMessage] = {}
        self._others: dict[Key, HeldMessage] = {}

    def lose(self, hold: HeldMessage) -> None:
        """Remember a running job whose channel was lost."""
        if hold.key is not None:
            self._lost[hold.key] = hold

    def expect(self, key: Key | None, hold: HeldMessage) -> None:
        """Remember a finished job or a lease copy. Beyond the limit, forget the oldest."""
        if key is None:
            return
        self._others[key] = hold
        while len(self._others) > self._memory:
            del self._others[next(iter(self._others))]

    def settle(self, hold: HeldMessage) -> None:
        """Mark a lost job as finished."""
        if hold.key is not None and self._lost.get(hold.key) is hold:
            del self._lost[hold.key]
            self.expect(hold.key, hold)

    def forget(self, hold: HeldMessage) -> None:
        """Let a lost job run again when it is redelivered."""
        if hold.key is not None and self._lost.get(hold.key) is hold:
            del self._lost[hold.key]

    def pop(self, key: Key) -> HeldMessage | None:
        """Remove and return the expected message with this key. None means that the job must run."""
        return self._lost.pop(key, None) or self._others.pop(key, None)
