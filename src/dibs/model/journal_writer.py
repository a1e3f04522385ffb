"""Collects what one run writes, and turns it into the entries of its job's journal. No I/O.

A writer never reads the journal. It writes each stream again from the checkpoint, and readers skip what they have.
"""

from __future__ import annotations

import os
from _thread import allocate_lock  # bound before gevent can patch it
from collections import deque
from collections.abc import Iterator, Mapping

from dibs.errors import MessageTooLarge, UsageError
from dibs.model.journal import ITEM_BYTES, JOURNAL_BYTES, Opened, Written, encode, read_size, with_journal
from dibs.model.message import Message
from dibs.system.forks import PID

#: An entry gets no further item once it has so many bytes.
_ENTRY_BYTES = 64 * 1024
#: The bytes that count beside the JSON, for each item and each entry. The first cover what a reader remembers.
_ITEM_OVERHEAD, _ENTRY_OVERHEAD = 8, 24
_ADVICE = "Store large data elsewhere, and write its address."


class JournalWriter:
    """Thread-safe. `write` takes no lock, so it may be interrupted anywhere.

    Args:
        lengths: the number of items that each stream had at the checkpoint from which the run continues.
        pid: of the process that runs the job. Default: this one.
    """

    def __init__(self, message: Message, lengths: Mapping[str, int], pid: int | None = None) -> None:
        self._pid = pid or PID.get()
        self._lock = allocate_lock()
        self._run = int.from_bytes(os.urandom(4)) | 1
        self._serial = 0
        self._size_bytes = read_size(message.headers)
        #: The number of items of each stream that precede the waiting ones.
        self._lengths = dict(lengths)
        self._waiting: dict[str, deque[bytes]] = {}
        #: The run has ended.
        self.is_closed = False
        #: A write has exceeded a limit. The job is then a dead letter, even if the task catches this.
        self.refusal: MessageTooLarge | None = None

    def write(self, stream: str, item: bytes) -> None:
        """Add the JSON of an item. See `Stream.write` for the errors."""
        __tracebackhide__ = True
        if PID.get() != self._pid:
            raise UsageError(f"A forked child cannot write to stream {stream!r}. Pass the items to the task.")
        if self.is_closed:
            raise UsageError(
                f"Stream {stream!r} got an item after its job's run had ended. Let the task wait for its threads "
                "and asyncio tasks."
            )
        self._size_bytes += len(item) + _ITEM_OVERHEAD
        if self.refusal is None and len(item) > ITEM_BYTES:
            self.refusal = MessageTooLarge(
                f"An item of stream {stream!r} has {len(item):,} bytes of JSON, and the limit is 1 MiB. {_ADVICE}"
            )
        if self.refusal is None and self._size_bytes > JOURNAL_BYTES:
            self.refusal = MessageTooLarge(
                f"With an item of stream {stream!r}, the job's runs have written more than the 64 MiB that its "
                f"journal can have. {_ADVICE}"
            )
        if self.refusal is not None:
            raise self.refusal.with_traceback(None)
        if stream not in self._waiting:
            self._waiting.setdefault(stream, deque())
        self._waiting[stream].append(item)

    def lengths(self) -> dict[str, int]:
        """Return the number of items in each stream."""
        with self._lock:
            waiting = self._waiting.copy().items()
            return self._lengths | {stream: self._lengths.get(stream, 0) + len(items) for stream, items in waiting}

    def take(self) -> list[bytes]:
        """Return the new entries. The caller must pass them on in order, and must not be interrupted."""
        with self._lock:
            entries = [] if self._serial else [encode(Opened(self._run, self._count(), self._lengths))]
            for stream, waiting in self._waiting.copy().items():
                for items in _in_parts(waiting):
                    start = self._lengths.get(stream, 0)
                    self._lengths[stream] = start + len(items)
                    entries.append(encode(Written(self._run, self._count(), stream, start, items)))
            return entries

    def mark(self, message: Message) -> Message:
        """Return the job's next message, with the size of its journal."""
        return with_journal(message, self._size_bytes)

    def _count(self) -> int:
        self._serial += 1
        self._size_bytes += _ENTRY_OVERHEAD
        return self._serial - 1


def _in_parts(waiting: deque[bytes]) -> Iterator[list[bytes]]:
    """Remove the items that are there now, and yield those of each entry."""
    items: list[bytes] = []
    size_bytes = 0
    for _ in range(len(waiting)):
        items.append(waiting.popleft())
        size_bytes += len(items[-1]) + _ITEM_OVERHEAD
        if size_bytes >= _ENTRY_BYTES:
            yield items
            items, size_bytes = [], 0
    if items:
        yield items
