"""Reads a RabbitMQ stream in batches from a given position. Runs on a connection's I/O thread.

A reader sees each entry once and in order. To resume on a new connection, the caller must remember the offset.

Early releases of RabbitMQ 3.10 keep about 5 kB for each reader of a stream until they restart. Code that reads again
and again must therefore keep its `StreamReader` or `StreamEnd`. `end_of` and `offset_at` open new readers.
"""

import asyncio
import math
import struct
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress

from pika.exceptions import AMQPError, ChannelClosed, ChannelClosedByClient

from dibs.brokers.rabbitmq.amqp.channel import MAX_PREFETCH, Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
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
#: Seconds after its last use at which a reader is idle.
_IDLE_AFTER = 5.0
#: A process that reads again within this many seconds, as for metrics, keeps its reader in between.
_LONGEST_PERIOD = 90.0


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
        #: The stream's end when `end_of` was last asked for it. The opener may set it.
        self.known_end: int | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._waiters: list[tuple[int, asyncio.Future[None]]] = []

    @classmethod
    async def open(
        cls,
        connection: AmqpConnection,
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
        """Return the offset after the stream's last entry, or 0 if it is empty.

        Once this reader has caught up, this opens no other.
        """
        has_caught_up = self.known_end is not None and (self.next or 0) >= self.known_end
        if has_caught_up and await self._drain():
            return self.next or 0
        self.known_end = await end_of(self._channel.connection, self.name)
        return self.known_end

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

    async def _drain(self) -> bool:
        """Receive what the server has now. False if that exceeds the window, or if the reader has ended."""
        arrived = 0
        for _ in range(2):  # entries that were in transit say nothing about the present
            if not self.is_open:
                return False
            self._acknowledge()  # the server then reads on, without waiting for a notice from the stream's writer
            tag = self._assembler.tag
            with suppress(ChannelClosed):
                await self._channel.round_trip()
            arrived = self._assembler.tag - tag
            if not arrived:
                break
        return self.is_open and arrived < _WINDOW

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


class StreamEnd:
    """Finds the end of a stream again and again, with one reader that discards the entries."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._reader: StreamReader | None = None
        self._was_asked = False
        self._lock = asyncio.Lock()
        self._idle = IdleTimer()
        self._closing: asyncio.Task[None] | None = None

    async def find(self, connection: AmqpConnection) -> int:
        """Return what `end_of` returns."""
        async with self._lock:
            self._idle.cancel()
            try:
                return await self._find(connection)
            finally:
                self._idle.restart(self.close)

    async def _find(self, connection: AmqpConnection) -> int:
        if self._reader is not None and self._reader.is_open:
            return await self._reader.end()
        self.close()
        end = await end_of(connection, self._name)
        if self._was_asked:  # a command asks only once
            start: Start = end - 1 if end else "first"  # see `end_of` for why not at the end
            self._reader = await StreamReader.open(connection, self._name, start=start, on_batch=lambda _: None)
            self._reader.known_end = end
        self._was_asked = True
        return end

    def close(self) -> None:
        """Stop reading until the next `find`."""
        reader, self._reader = self._reader, None
        if reader is not None:
            self._closing = asyncio.get_running_loop().create_task(reader.close())


async def end_of(connection: AmqpConnection, name: str) -> int:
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


async def offset_at(connection: AmqpConnection, name: str, start: Start) -> int | None:
    """Return the offset of the first entry from `start` on, or None. Raises as `StreamReader.open` does."""
    async with _glance(connection, name, start, 1) as (channel, _, seen):
        await channel.round_trip()
        if not seen:
            await end_of(connection, name)  # the stream's writer serves consumers in the order of their start
    return min(seen, default=None)


@asynccontextmanager
async def _glance(
    connection: AmqpConnection, name: str, start: Start, window: int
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


class IdleTimer:
    """Closes a reader that is no longer used. It outlasts the reader.

    An open reader receives every entry. But a new one costs round trips, and memory on RabbitMQ 3.10.
    """

    def __init__(self) -> None:
        self._used = -math.inf
        self._period = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def restart(self, close: Callable[[], None]) -> None:
        """Record the end of a use, and call `close` if no other follows in time."""
        self.cancel()
        now = time.monotonic()
        pause, self._used = now - self._used, now
        self._period = max(self._period, pause) if pause < _LONGEST_PERIOD else 0.0
        self._timer = asyncio.get_running_loop().call_later(self._period + _IDLE_AFTER, close)

    def cancel(self) -> None:
        """Keep the reader until the next `restart`."""
        if self._timer is not None:
            self._timer.cancel()
