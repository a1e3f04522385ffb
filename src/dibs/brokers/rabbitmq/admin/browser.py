"""Reads through a queue without removing its messages. Runs on a connection's I/O thread.

AMQP cannot peek, so a browser holds all that it reads unacknowledged. The prefetch of a consumer cannot be raised, so
it adds a consumer for each window of messages. The caller chooses the windows and the channels.
"""

import asyncio
import contextlib
from collections import deque
from typing import Any, NamedTuple

from pika import frame, spec

from dibs.brokers.rabbitmq.amqp.channel import Channel, reach_queue
from dibs.brokers.rabbitmq.queues.topology import counts_requeues

#: A channel, and the delivery tag under which it holds a message.
Receipt = tuple[Channel, int]

#: Seconds to wait for deliveries before asking whether the queue is empty.
_QUIET = 0.05


class Browsed(NamedTuple):
    """A message as it was delivered."""

    channel: Channel
    tag: int
    routing_key: str
    properties: bytes
    body: bytes
    is_again: bool

    @property
    def receipt(self) -> Receipt:
        return self.channel, self.tag


class Browser:
    """The messages read from one queue."""

    def __init__(self, queue: str) -> None:
        self._queue = queue
        #: The messages that the caller has not removed yet, in the queue's order.
        self.arrived: deque[Browsed] = deque()
        #: How many messages have arrived, and how many consumers were started.
        self.count = self.consumers = 0
        #: Whether the newest message was delivered for the first time.
        self.is_fresh = False
        self._bytes = self._cancelled = self._enough = 0
        self._has_enough = asyncio.Event()

    @property
    def active_consumers(self) -> int:
        """How many consumers are not cancelled."""
        return self.consumers - self._cancelled

    def fitting(self, size_bytes: int) -> int:
        """Return how many messages of the average size so far fit into `size_bytes`."""
        return size_bytes * self.count // (self._bytes or 1)

    async def subscribe(self, channel: Channel, window: int) -> None:
        """Add a consumer that holds up to `window` messages."""
        tag = _consumer_tag(self.consumers)
        self.consumers += 1
        await channel.call(channel.raw.basic_qos, prefetch_count=window)
        await channel.call(
            channel.raw.basic_consume,
            queue=self._queue,
            on_message_callback=lambda _, *message: self._on_message(channel, *message),
            consumer_tag=tag,
        )

    def unsubscribe(self, channel: Channel) -> None:
        """Cancel the active consumers and keep their messages. pika's `basic_cancel` requeues those in flight."""
        for number in range(self._cancelled, self.consumers):
            cancel = spec.Basic.Cancel(consumer_tag=_consumer_tag(number), nowait=True)
            channel.connection.write(frame.Method(channel.raw.channel_number, cancel).marshal())
        self._cancelled = self.consumers

    async def wait(self, channel: Channel, count: int) -> bool:
        """Wait briefly for `count` more messages, and return whether any arrived."""
        before, self._enough = self.count, self.count + count
        self._has_enough.clear()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._has_enough.wait(), _QUIET)
        channel.check()
        return self.count > before

    async def poll(self, channel: Channel) -> bool:
        """Fetch one message with `basic.get`. Return False if the queue is empty."""
        got = await channel.get(self._queue)
        if got is not None:
            self._on_message(channel, *got)
        return got is not None

    async def has_more(self, channel: Channel, *, has_room: bool = True) -> bool:
        """Tell whether the queue has more messages. `has_room` says whether the consumers could receive them.

        The server's count lags, so only `basic.get` proves that the queue is empty. It is asked last, because its
        message is requeued out of order. Its answer can overtake deliveries.
        """
        before = self.count
        if await channel.count(self._queue) and has_room:
            return True
        await self.poll(channel)
        await channel.round_trip()
        return self.count > before

    async def flush_acknowledgements(self, channel: Channel, *, is_single: bool = False, keeps: bool = True) -> None:
        """Wait until the queue has the channel's acknowledgements. Without `keeps`, new messages are only held.

        The server's channel defers commands beyond 32 unanswered ones. The queue's first answer releases them, and
        the second follows them. After a single acknowledgement, one answer is enough.
        """
        for _ in range(1 if is_single else 2):
            channel.check()
            await (self.poll(channel) if keeps else channel.get(self._queue))
            if not is_single:
                await channel.round_trip()

    def _on_message(self, channel: Channel, method: Any, properties: Any, body: bytes) -> None:
        tag, place = method.delivery_tag, len(self.arrived)
        while place and (last := self.arrived[place - 1]).channel is channel and last.tag > tag:
            place -= 1  # `poll` resumes after later deliveries have been read
        self.arrived.insert(
            place, Browsed(channel, tag, method.routing_key, properties.data, body, method.redelivered)
        )
        self.is_fresh = not method.redelivered
        self.count += 1
        self._bytes += len(properties.data) + len(body)
        if self.count >= self._enough:
            self._has_enough.set()


def _consumer_tag(number: int) -> str:
    return f"{number:06}"  # the server requeues the consumers' messages in the order of these tags


async def requeue_all(channel: Channel, queue: str) -> None:
    """Requeue all that a channel holds, in order, and close it."""
    if channel.is_open and not counts_requeues(channel.connection):
        channel.raw.basic_nack(0, multiple=True)
        await reach_queue(channel, queue)
    await channel.close()
