"""What one consumer holds: by which channels, and what becomes of it when it is settled, lost, or comes again.

On the consumer's I/O thread. What the owner's thread shares stands behind `lock`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Sequence

from dibs.brokers.rabbitmq.amqp.background import Chores
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.queues.held import Hold, Key, Lane, Record
from dibs.brokers.rabbitmq.queues.mailbox import Mailbox
from dibs.brokers.rabbitmq.queues.outcomes import Outcomes
from dibs.brokers.rabbitmq.queues.producer import Producer
from dibs.brokers.rabbitmq.queues.redeliveries import Expected
from dibs.brokers.rabbitmq.queues.republisher import Records
from dibs.brokers.rabbitmq.queues.requeues import Returns, copy_of
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.model.message import Message

_log = logging.getLogger("dibs.rabbitmq")


class Holds:
    """Those of one consumer."""

    def __init__(self, names: Names, producer: Callable[[], Producer], mailbox: Mailbox, *, memory: int) -> None:
        """Begin with nothing.

        Args:
            names: of the namespace.
            producer: what is to be stored goes by it.
            bell: is rung when `lost` or `cancelled` changes; its lock guards both, and `taken`.
            memory: how many messages the server can be waiting for at once, over all queues. So many that are
                over are remembered should they come again.
        """
        self._mailbox = mailbox
        self._memory = memory
        self._chores = Chores()
        self.lanes: list[Lane] = []
        self.expected = Expected(memory)
        self.returns = Returns()
        self.records = Records(names, producer, self._on_stored, self._on_skipped)
        self.outcomes = Outcomes(producer, self._acknowledge, lambda: sum(len(lane.open) for lane in self.lanes))

    def open_lane(self, channel: Channel, *, is_lease: bool = False) -> Lane:
        """Return a new lane by this channel."""
        lane = Lane(channel, memory=self._memory, is_lease=is_lease)
        self.lanes.append(lane)
        return lane

    def settle(
        self,
        done: Sequence[Hold],
        records: Iterable[tuple[Hold, Record]] = (),
        released: Iterable[tuple[Hold, Message]] = (),
    ) -> None:
        """Let go of what is done, of what else has an outcome behind its record, and give back what is released.

        What is lost waits until it comes again.
        """
        self._end(done)
        for hold, record in records:
            hold.is_over, hold.record = True, record
            if hold.lane is None:
                self.expected.settle(hold)
            else:
                self.records.begin(hold)
        self.give_back(released)

    def give_back(self, released: Iterable[tuple[Hold, Message]]) -> None:
        """Have messages handed out again.

        A copy is published if a requeue could be mistaken for a death, or would leave the message in a lease queue.
        """
        returned: dict[Lane, list[Hold]] = {}
        for hold, message in released:
            lane = hold.lane
            if message.is_suspect or (lane is not None and lane.is_lease):
                self.settle((), [(hold, Record(copy_of(hold, message)))])
            elif lane is None:
                self.expected.forget(hold)
            elif self.returns.can_requeue(hold, message):
                self.returns.leave(hold, is_requeue=True)
                returned.setdefault(lane, []).append(hold)
            else:
                self.settle((), [(hold, Record(copy_of(hold, message), is_optional=True))])
        for lane, holds in returned.items():
            lane.give_back(holds)

    def lose(self, lane: Lane, untaken: Collection[Hold]) -> None:
        """Remember what was held by a lane whose channel has ended, save what the owner never had."""
        if lane not in self.lanes:
            return  # nothing is held by it, and it was about to be closed
        self.lanes.remove(lane)
        self._expect_acknowledged(lane)
        self._mailbox.mark_lost(lane.open.values())
        for hold in lane.open.values():
            hold.lane = None
            if not lane.is_lease:  # else it comes back by its main queue, which has not counted it
                self.returns.leave(hold)
            if hold in untaken:
                continue
            self.expected.lose(hold)
            if hold.is_over:
                self.expected.settle(hold)
                self.records.suspend(hold)
                self.outcomes.suspend(hold)

    def recognise(self, key: Key | None, lane: Lane, tag: int, subscription: int, returns: int | None) -> bool:
        """Tell whether a message that has come is held already, or over, and is not to be handed out.

        Args:
            key: of the message.
            lane: by which it has come.
            tag: its own on that lane.
            subscription: by which it has come.
            returns: how often it has come back, as the server counts.
        """
        hold = None if key is None else self.expected.pop(key)
        if hold is None or key is None:
            return False
        is_lost = hold.lane is None
        if is_lost and hold.key != key:  # a copy, come too late: its original is over, or was taken back
            lane.channel.raw.basic_ack(tag)
            return True
        if hold.lane is not None:
            hold.lane.replace(hold)
            self.close_if_done(hold.lane)
        hold.key, hold.subscription = key, subscription
        self.returns.arrive(hold, returns)
        lane.take(hold, tag)
        if hold.record is not None:
            self.records.begin(hold)
        elif hold.is_over:
            self._end([hold])
        elif is_lost:
            _log.info("A job that was lost has come back and is held again. job=%s queue=%s", key[1], key[0])
            self._mailbox.mark_redelivered(hold)
        return True

    def unsettled(self, holds: Sequence[Hold]) -> list[tuple[Hold, Message]]:
        """Return those of these holds whose outcome is not known, or not stored yet, with what was received."""
        recorded = [(hold, hold.record.original or hold.record.message) for hold in holds if hold.record is not None]
        taken = self._mailbox.taken()
        return recorded + [(hold, taken[hold].message) for hold in holds if hold in taken]

    def close_if_done(self, lane: Lane) -> None:
        """End a lease lane whose messages are all gone."""
        if lane.is_lease and not (lane.open or lane.is_filling) and lane in self.lanes:
            self.lanes.remove(lane)
            self._expect_acknowledged(lane)
            self._chores.begin(lane.channel.close())

    async def close(self) -> None:
        """Give back all that is held."""
        self.records.give_up()
        channels = [lane.channel for lane in self.lanes if lane.channel.is_open]
        for channel in channels:
            channel.raw.basic_nack(0, multiple=True, requeue=True)
        await asyncio.gather(*(channel.close() for channel in channels))

    def _end(self, holds: Iterable[Hold]) -> None:
        """Let go of what is over, behind what the ledger is told of it. What is lost waits until it comes again."""
        recorded: list[Hold] = []
        unrecorded: list[Hold] = []
        for hold in holds:
            hold.is_over = True
            if hold.lane is None:
                self.expected.settle(hold)
            elif hold.entry is None:
                recorded.append(hold)
            else:
                unrecorded.append(hold)
        if recorded:
            self._acknowledge(recorded)
        if unrecorded:
            self.outcomes.add(unrecorded)

    def _acknowledge(self, holds: Iterable[Hold]) -> None:
        by_lane: dict[Lane | None, list[Hold]] = {}
        for hold in holds:
            if hold.follow_ups and hold.lane is not None:
                hold.record, *hold.follow_ups = hold.follow_ups
                self.records.begin(hold)  # returns here when it is confirmed
            else:
                by_lane.setdefault(hold.lane, []).append(hold)
        for lane, held in by_lane.items():
            if lane is not None:
                lane.acknowledge(held)
                self.close_if_done(lane)
                continue
            for hold in held:
                self.expected.settle(hold)

    def _on_stored(self, hold: Hold) -> None:
        if hold.lane is not None:
            self._end([hold])

    def _on_skipped(self, hold: Hold) -> None:
        if hold.lane is not None:
            self.returns.leave(hold, is_requeue=True)
            hold.lane.give_back([hold])

    def _expect_acknowledged(self, lane: Lane) -> None:
        for key in lane.acknowledged:
            over = Hold(key)
            over.is_over = True
            self.expected.expect(key, over)
