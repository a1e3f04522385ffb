"""Taking all that is in a queue of the server, on a channel of its own, while others publish to it and consume.

What is taken stays unacknowledged until it is let go of. All else goes back when the haul ends, however it ends: in
its order and with what is left of its time, as one channel with at most 32 consumers gives it back. (Messages that
were to wait 6 s waited 6.0 s, on 3.10.8 and 4.0.5, though a consumer that was killed had them for 3 of these.)
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection

from pika import exceptions

from dibs.brokers.rabbitmq.admin.browser import Browsed, Browser, requeue_all
from dibs.brokers.rabbitmq.amqp.channel import MAX_PREFETCH, Channel
from dibs.brokers.rabbitmq.amqp.connection import Connection
from dibs.moving.ends import BATCH, BATCH_BYTES

#: How many the server may send before anybody knows how large they are, then how many and about how many bytes.
_FIRST_AHEAD, _AHEAD, _AHEAD_BYTES = 50, 1000, 16 * 1024 * 1024
#: The most consumers whose messages the server requeues in order.
_MOST_CONSUMERS = 32


class Haul:
    """The messages of one queue. Everything runs on the I/O thread."""

    def __init__(self, channel: Channel, name: str, count: int) -> None:
        self.channel = channel
        self._name = name
        #: How many there were at the beginning: who publishes without end is not waited for.
        self._expected = count
        self._browser = Browser(name)
        #: The tags of the messages that `take` returned and that are not acknowledged, in order.
        self._in_hand: dict[int, None] = {}
        #: The prefetch of all consumers together.
        self._capacity = 0
        #: Nothing more is taken.
        self.is_over = False

    @classmethod
    async def open(cls, connection: Connection, name: str) -> Haul | None:
        """Begin to take from that queue; None: there is none of that name."""
        channel = await Channel.open(connection)
        declared = await channel.look(name)
        if declared is None:
            return None
        haul = cls(channel, name, declared.message_count)
        if not declared.message_count:  # a quorum queue that is slow to answer is reported as empty too
            if not await haul._browser.poll(channel):
                haul.is_over = True
                return haul
            declared = await channel.call(channel.raw.queue_declare, queue=name, passive=True)
            haul._expected = 1 + declared.message_count
        await haul._widen(_FIRST_AHEAD)
        return haul

    async def take(self) -> list[Browsed]:
        """Return what came, up to a batch; nothing: look at `is_over`."""
        self.channel.check()
        if self.is_over:
            return self._next_batch()
        await self._look_ahead()
        if len(self._browser.arrived) < BATCH:
            await self._browser.wait(self.channel, BATCH - len(self._browser.arrived))
        if len(self._browser.arrived) < BATCH and (
            self._browser.count >= self._expected or not self._browser.arrived
        ):
            await self._look_if_over()
        return self._next_batch()

    async def let_go(self, tags: Collection[int]) -> None:
        """Acknowledge; returns when the queue has seen it, so that nothing of it can come back."""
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
        """Give back what is still held."""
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

    async def _look_ahead(self) -> None:
        """Let the server send more where what is held leaves too little room: a consumer's own can't be widened."""
        ahead = max(1, min(_AHEAD, self._browser.fitting(_AHEAD_BYTES))) if self._browser.count else 0
        room = self._capacity - len(self._in_hand)
        if self._browser.consumers < _MOST_CONSUMERS and room < ahead:
            await self._widen(min(MAX_PREFETCH, max(ahead, len(self._in_hand))))

    async def _widen(self, window: int) -> None:
        await self._browser.subscribe(self.channel, window)
        self._capacity += window

    async def _look_if_over(self) -> None:
        """Take no more, if all that there was has come, or the queue is empty; what is on its way still comes."""
        browser, has_room = self._browser, len(self._in_hand) < self._capacity
        if browser.count < self._expected and await browser.has_more(self.channel, has_room=has_room):
            return
        browser.unsubscribe(self.channel)
        await self.channel.round_trip()
        self.is_over = True
