"""Reads a RabbitMQ stream in batches from a given position. Runs on a connection's I/O thread.

A reader sees each entry once and in order. To resume on a new connection, the caller must remember the offset.
"""

from __future__ import annotations

import asyncio
import struct
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager

from pika.exceptions import AMQPError, ChannelClosedByClient

from dibs.brokers.rabbitmq.amqp.channel import MAX_PREFETCH, Channel
from dibs.brokers.rabbitmq.amqp.connection import Connection
from dibs.brokers.rabbitmq.amqp.frames import Assembler, FrameFilter

#: An offset, "first", "next", or an age by the server's clock such as "90s", which may start slightly earlier.
Start = int | str

#: The offsets and bodies of consecutive entries.
Batch = list[tuple[int, bytes]]

#: The prefetch, and how many entries one acknowledgement covers. Each acknowledgement costs the server a read.
_WINDOW, _ACKNOWLEDGED = 2000, 500
#: The longest delay of an acknowledgement, in seconds.
_ACKNOWLEDGED_WITHIN = 1.0
#: The server writes one hidden entry per segment, so a gap of up to this many offsets is not a loss.
OWN_ENTRIES = 16
#: How long to wait for entries that the server counts, and the pause between counts, in seconds. It counts its
#: hidden entries too, so a stream whose other entries have expired never delivers.
_COUNTED_WITHIN, _COUNT_PAUSE = 15.0, 0.02
#: The encoded name and type of the offset header.
_OFFSET = b"\x0fx-stream-offsetl"
_LONG = struct.Struct(">q")


class StreamAssembler(Assembler):
    """Offsets and bodies of one stream, in its order."""

    def __init__(self, on_batch: Callable[[Batch], None]) -> None:
        super().__init__()
        self._on_batch = on_batch
        self._batch: Batch = []
        self._offset = -1

    def take(self, body: bytes) -> None:
        found = self.header.find(_OFFSET)
        # The server always sets the header; the fallback is a guess.
        self._offset = _LONG.unpack_from(self.header, found + len(_OFFSET))[0] if found >= 0 else self._offset + 1
        self._batch.append((self._offset, body))

    def flush(self) -> None:
        if self._batch:
            batch, self._batch = self._batch, []
            self._on_batch(batch)


class StreamReader:
    """Reads one stream, on a channel of its own."""

    def __init__(self, channel: Channel, name: str, start: Start, on_batch: Callable[[Batch], None]) -> None:
        self.name = name
        #: The next offset, or None until it is known.
        self.next: int | None = start if isinstance(start, int) else 0 if start == "first" else None
        #: How many entries were gone before they were read: the server had deleted them, as they were too old.
        self.missed = 0
        self._channel = channel
        self.on_batch = on_batch
        self._assembler = StreamAssembler(self._take)
        self._acknowledged = 0
        self._is_cancelled = False
        self._timer: asyncio.TimerHandle | None = None
        self._waiters: list[tuple[int, asyncio.Future[None]]] = []

    @classmethod
    async def open(
        cls,
        connection: Connection,
        name: str,
        *,
        start: Start,
        on_batch: Callable[[Batch], None],
        on_closed: Callable[[BaseException], None] | None = None,
    ) -> StreamReader:
        """Start reading. If the offset `start` was deleted, start at the oldest entry.

        `on_closed` is called if the stream is deleted or the server closes the channel.

        Raises:
            AMQPError: the stream does not exist or may not be read, or the connection was lost.
        """
        reader = cls(await Channel.open(connection), name, start, on_batch)
        reader._channel.watch(reader._fail)
        if on_closed is not None:
            reader._channel.watch(on_closed)
        reader._channel.raw.add_on_cancel_callback(lambda _: reader._on_cancelled(on_closed))
        await _consume(reader._channel, reader._assembler, name, start, _WINDOW)
        return reader

    async def end(self) -> int:
        """Return the offset after the stream's last entry, or 0 if it is empty."""
        return await end_of(self._channel.connection, self.name)

    async def reach(self, offset: int) -> None:
        """Wait until all entries before `offset` are read. Raises AMQPError if the channel closes."""
        if (self.next or 0) >= offset:
            return
        if not self._channel.is_open:
            raise self._channel.reason or ChannelClosedByClient(0, "closed")
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append((offset, waiter))
        await waiter

    @property
    def is_open(self) -> bool:
        """Whether more may come."""
        return self._channel.is_open and not self._is_cancelled

    async def close(self) -> None:
        """Stop reading."""
        if self._timer is not None:
            self._timer.cancel()
        self._fail(ChannelClosedByClient(0, "The reader was closed"))
        await _close(self._channel)

    def _take(self, batch: Batch) -> None:
        first, newest = batch[0][0], batch[-1][0]
        if self.next is not None and first - self.next > OWN_ENTRIES:
            self.missed += first - self.next
        self.on_batch(batch)
        self.next = newest + 1
        if self._assembler.tag - self._acknowledged >= _ACKNOWLEDGED:
            self._acknowledge()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_ACKNOWLEDGED_WITHIN, self._acknowledge)
        if self._waiters:
            self._wake(self.next)

    def _wake(self, reached: int) -> None:
        for offset, waiter in self._waiters:
            if offset <= reached and not waiter.done():
                waiter.set_result(None)
        self._waiters = [(offset, waiter) for offset, waiter in self._waiters if not waiter.done()]

    def _acknowledge(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._channel.is_open and self._assembler.tag > self._acknowledged:  # a repeated one closes the channel
            self._acknowledged = self._assembler.tag
            self._channel.raw.basic_ack(self._acknowledged, multiple=True)

    def _on_cancelled(self, on_closed: Callable[[BaseException], None] | None) -> None:
        self._is_cancelled = True
        error = ChannelClosedByClient(0, f"The stream {self.name} was deleted")
        self._fail(error)
        if on_closed is not None:
            on_closed(error)

    def _fail(self, error: BaseException) -> None:
        for _, waiter in self._waiters:
            if not waiter.done():
                waiter.set_exception(error)
        self._waiters.clear()


async def end_of(connection: Connection, name: str) -> int:
    """Return the offset after a stream's last entry, or 0 if it is empty. Raises as `StreamReader.open` does.

    The server's message count lags by up to 5 s, so this reads the last entries. Until the first entry is counted,
    a stream with a busy writer can look empty on RabbitMQ 4.
    """
    async with _glance(connection, name, "last", MAX_PREFETCH) as (channel, assembler, seen):  # the last chunk fits
        # RabbitMQ 3 answers a consume through the stream's writer, so the third answer follows the first delivery.
        # Not at "next": RabbitMQ 4 drops the connection if such a consumer starts together with a new segment.
        for _ in range(2):
            if not seen:
                await _consume(channel, assembler, name, "last", None)
        # RabbitMQ 4 answers without the writer, but delivers only when the writer is free.
        deadline = time.monotonic() + _COUNTED_WITHIN
        while not seen and time.monotonic() < deadline and await channel.count(name):
            await asyncio.sleep(_COUNT_PAUSE)
    return max(seen, default=-1) + 1


async def offset_at(connection: Connection, name: str, start: Start) -> int | None:
    """Return the offset of the first entry from `start` on, or None. Raises as `StreamReader.open` does."""
    async with _glance(connection, name, start, 1) as (channel, _, seen):
        await channel.round_trip()
        if not seen:
            await end_of(connection, name)  # the stream's writer serves consumers in the order of their start
    return min(seen, default=None)


@asynccontextmanager
async def _glance(
    connection: Connection, name: str, start: Start, window: int
) -> AsyncGenerator[tuple[Channel, Assembler, list[int]]]:
    """Collect the offsets of up to `window` entries from `start` on. The block's end awaits those in transit."""
    channel = await Channel.open(connection)
    seen: list[int] = []
    assembler = StreamAssembler(lambda batch: seen.extend(offset for offset, _ in batch))
    try:
        await _consume(channel, assembler, name, start, window)
        yield channel, assembler, seen
        await channel.round_trip()
        await _close(channel)
    finally:
        if channel.is_open:  # after a timeout or an error; each further try would leave another channel open
            channel.raw.close()


async def _consume(channel: Channel, assembler: Assembler, name: str, start: Start, window: int | None) -> None:
    number = channel.raw.channel_number
    frame_filter = FrameFilter.of(channel.connection)
    frame_filter.put(number, assembler)
    channel.watch(lambda _: frame_filter.remove(number))
    try:
        if window is not None:
            await channel.call(channel.raw.basic_qos, prefetch_count=window)
        await channel.call(
            channel.raw.basic_consume,
            queue=name,
            on_message_callback=lambda *_: None,  # the assembler intercepts them
            arguments={"x-stream-offset": start},
        )
    except asyncio.CancelledError:  # timed out: each further try would leave another channel open
        if channel.is_open:
            channel.raw.close()
        raise


async def _close(channel: Channel) -> None:
    number, connection = channel.raw.channel_number, channel.connection
    try:
        await channel.close()
    except AMQPError:
        pass  # closed already
    FrameFilter.of(connection).remove(number)
