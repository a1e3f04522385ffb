"""Reads a queue for `dibs move` while other clients publish to it and consume from it.

Messages that are not acknowledged return to the queue when the reader ends, even if it is killed. They keep their
order and their remaining delay.
"""

import contextlib
from collections.abc import Collection

from pika import exceptions

from dibs.brokers.move_contract import BATCH, BATCH_BYTES
from dibs.brokers.rabbitmq.admin.browser import Browsed, Browser, requeue_all
from dibs.brokers.rabbitmq.amqp.channel import MAX_PREFETCH, MOST_CONSUMERS, Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection

#: The prefetch before message sizes are known, and its later limits in messages and bytes.
_FIRST_AHEAD, _AHEAD, _AHEAD_BYTES = 50, 1000, 16 * 1024 * 1024
#: The most consumers whose messages the server requeues in order.
_ORDERED_CONSUMERS = 32


class MoveReader:
    """Reads one queue with a sliding window, on its own channel. Runs on the I/O thread."""

    def __init__(self, channel: Channel, name: str, count: int) -> None:
        self.channel = channel
        self._name = name
        #: The queue's depth at the start. The reader does not wait for later messages.
        self._expected = count
        self._browser = Browser(name)
        #: The tags of the messages that `take` returned and that are not acknowledged, in order.
        self._in_hand: dict[int, None] = {}
        #: The prefetch of all active consumers together, and the last tag of the cancelled ones.
        self._capacity = self._cancelled_tag = 0
        #: Nothing more is taken.
        self.is_over = False

    @classmethod
    async def open(cls, connection: AmqpConnection, name: str) -> MoveReader | None:
        """Start reading a queue. Return None if it does not exist."""
        channel = await Channel.open(connection)
        declared = await channel.inspect(name)
        if declared is None:
            return None
        reader = cls(channel, name, declared.message_count)
        if not declared.message_count:  # a quorum queue that is slow to answer is reported as empty too
            if not await reader._browser.poll(channel):
                reader.is_over = True
                return reader
            reader._expected = 1 + await channel.count(name)
        await reader._widen(_FIRST_AHEAD)
        return reader

    async def take(self) -> list[Browsed]:
        """Return the next batch. An empty batch means the end only if `is_over` is set."""
        self.channel.check()
        if self.is_over:
            return self._next_batch()
        await self._read_ahead()
        if len(self._browser.arrived) < BATCH:
            await self._browser.wait(self.channel, BATCH - len(self._browser.arrived))
        if len(self._browser.arrived) < BATCH and (
            self._browser.count >= self._expected or not self._browser.arrived
        ):
            await self._check_end()
        return self._next_batch()

    async def let_go(self, tags: Collection[int]) -> None:
        """Acknowledge messages, and wait until the queue has processed that."""
        self.channel.check()
        first = [tag for tag, _ in zip(self._in_hand, tags, strict=False)]
        is_one = set(first) == set(tags)
        if is_one:
            self.channel.raw.basic_ack(first[-1], multiple=True)
        else:
            for tag in tags:
                self.channel.raw.basic_ack(tag)
        for tag in tags:
            del self._in_hand[tag]
        # Once the reader is done, new messages are not kept: a producer could keep the move going for ever.
        await self._browser.flush_acknowledgements(self.channel, is_single=is_one, keeps=not self.is_over)

    async def close(self) -> None:
        """Requeue the unacknowledged messages."""
        with contextlib.suppress(exceptions.AMQPError):  # then the server has taken it back
            await requeue_all(self.channel, self._name)

    def _next_batch(self) -> list[Browsed]:
        batch: list[Browsed] = []
        size = 0
        while (
            self._browser.arrived
            and len(batch) < BATCH
            and (not batch or size + len(self._browser.arrived[0].body) < BATCH_BYTES)
        ):
            arrival = self._browser.arrived.popleft()
            size += len(arrival.body)
            self._in_hand[arrival.tag] = None
            batch.append(arrival)
        return batch

    async def _read_ahead(self) -> None:
        """Add a consumer if the held messages leave too little prefetch."""
        ahead = max(1, min(_AHEAD, self._browser.fitting(_AHEAD_BYTES))) if self._browser.count else 0
        if self._browser.consumers < _ORDERED_CONSUMERS and self._room() < ahead:
            await self._widen(min(MAX_PREFETCH, max(ahead, len(self._in_hand))))

    def _room(self) -> int:
        """Return the prefetch of the active consumers that taken messages do not occupy."""
        if not self._cancelled_tag:
            return self._capacity - len(self._in_hand)
        return self._capacity - sum(tag > self._cancelled_tag for tag in self._in_hand)

    async def _widen(self, window: int) -> None:
        if self._browser.active_consumers == MOST_CONSUMERS:
            self._browser.unsubscribe(self.channel)
            self._capacity, self._cancelled_tag = 0, self._browser.count
        await self._browser.subscribe(self.channel, window)
        self._capacity += window

    async def _check_end(self) -> None:
        """Stop consuming if the expected messages have arrived or the queue is empty."""
        browser, has_room = self._browser, self._room() > 0
        if browser.count < self._expected and await browser.has_more(self.channel, has_room=has_room):
            return
        browser.unsubscribe(self.channel)
        await self.channel.round_trip()
        self.is_over = True
