"""The iterators that `job.stream()` and `job.astream()` return. They yield chunks, or server-sent events."""

import math
import time
from collections.abc import AsyncIterator, Iterator
from typing import Generic, Self, TypeVar

from dibs.client.streams import Reader
from dibs.stream import Chunk, Stream, decode_items

T = TypeVar("T")

#: Seconds without an event after which a comment is sent. Proxies close a quiet response, and a server notices a
#: client that has left only when it writes.
_QUIET = 15.0
_COMMENT = b":\n\n"


class _Chunks(Generic[T]):
    """What both iterators do when their reader has waited."""

    def __init__(self, reader: Reader, stream: Stream[T]) -> None:
        self._reader = reader
        self._stream = stream

    def _take_chunk(self, *, is_ready: bool) -> Chunk[T] | None:
        reader = self._reader
        if not is_ready:
            raise reader.pending()
        if not reader.changes:
            return None
        ((start, items),) = reader.changes.values()
        chunk = Chunk(id=reader.cursor.position(), start=start, items=decode_items(self._stream, items))
        reader.changes = {}
        return chunk

    def _take_event(self) -> bytes:
        reader = self._reader
        (change,) = reader.changes.values()
        data = b'{"start":%d,"items":%s}' % (change.start, change.items_json())
        event = b"id: %s\ndata: %s\n\n" % (reader.cursor.position().encode(), data)
        reader.changes = {}
        return event

    def _events(self) -> Iterator[bytes | float]:
        """Yield each event, and before it the seconds for which the caller must advance the reader."""
        reader = self._reader
        yield _COMMENT  # a WSGI server sends the headers only with the first bytes
        since = time.monotonic()
        while reader.changes or reader.cursor.end is None:
            left = math.inf if reader.timeout is None else since + reader.timeout - time.monotonic()
            yield max(0.0, min(left, _QUIET))
            if reader.changes:
                yield self._take_event()
                since = time.monotonic()
            elif reader.cursor.end is None:
                if left <= _QUIET:
                    return
                yield _COMMENT
        yield f"event: end\ndata: {reader.cursor.end}\n\n".encode()


class ChunkIterator(_Chunks[T]):
    """Yields the chunks of one stream until its job has ended. See `Job.stream`."""

    def __iter__(self) -> Self:
        """Return the iterator itself."""
        return self

    def __next__(self) -> Chunk[T]:
        """Wait for the next chunk."""
        if (chunk := self._take_chunk(is_ready=self._reader.advance(self._reader.timeout))) is None:
            raise StopIteration
        return chunk

    def sse(self) -> Iterator[bytes]:
        """Yield the remaining chunks as server-sent events, for a streaming response of a WSGI server."""
        for event in self._events():
            if isinstance(event, bytes):
                yield event
            else:
                self._reader.advance(event)


class AsyncChunkIterator(_Chunks[T]):
    """Does as `ChunkIterator`, without blocking the event loop or a thread. See `Job.astream`."""

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> Chunk[T]:
        """Wait for the next chunk."""
        if (chunk := self._take_chunk(is_ready=await self._reader.aadvance(self._reader.timeout))) is None:
            raise StopAsyncIteration
        return chunk

    async def sse(self) -> AsyncIterator[bytes]:
        """Yield the remaining chunks as server-sent events, for a streaming response of an ASGI server."""
        for event in self._events():
            if isinstance(event, bytes):
                yield event
            else:
                await self._reader.aadvance(event)
