"""What one reader has of one stream, and how the entries of a journal change that. No I/O.

The view has a checksum for each item, which covers the items before it too. So it skips what a later run writes
again, and the id of a chunk can prove what its reader has seen.
"""

import re
from array import array
from collections.abc import Sequence
from typing import NamedTuple
from zlib import crc32

from dibs.model.journal import Entry, Kept, Opened, Written
from dibs.model.stored_values import json_of

_ID = re.compile(r"([0-9]{1,15})-([0-9]{1,15})-([0-9a-f]{8})")
#: A length that no stream reaches.
_GAP = 2**63
#: The first two occur only between the values of JSON. Clients in Python also end a line at the others.
_LINE_ENDS = {b"\n": b" ", b"\r": b" "} | {end.encode(): b"\\u%04x" % ord(end) for end in "\x85\u2028\u2029"}


class Change(NamedTuple):
    """Replace the items from `start` on. See `dibs.model.stored_values`."""

    start: int
    items: list[bytes]

    def items_json(self) -> bytes:
        """Return the items as a JSON array on one line, so that none can add a line to a protocol."""
        data = b"[%s]" % b",".join(map(json_of, self.items))
        for end, harmless in _LINE_ENDS.items():
            data = data.replace(end, harmless)
        return data


class Position(NamedTuple):
    """The parts of a chunk's id."""

    #: The reader has had the journal's entries before this offset, and has so many items.
    offset: int
    length: int
    checksum: int

    def __str__(self) -> str:
        """Return the id."""
        return f"{self.offset}-{self.length}-{self.checksum:08x}"

    @classmethod
    def parse(cls, text: str) -> Position | None:
        """Return the parts of an id, or None if the text is not one."""
        found = _ID.fullmatch(text)
        return None if found is None else cls(int(found[1]), int(found[2]), int(found[3], 16))


def first_checksum(job_id: str, stream: str) -> int:
    """Return the checksum of a stream without items. `crc32` continues it with each item."""
    return crc32(ascii((job_id, stream)).encode())


class StreamView:
    """Collects all changes until `take`, as one."""

    def __init__(self, job_id: str, stream: str) -> None:
        self._stream = stream
        #: The first one stands for no item.
        self._checksums = array("I", [first_checksum(job_id, stream)])
        #: How many items count for the last run. It may still write the others again.
        self._length = 0
        self._change: Change | None = None

    @property
    def has_gap(self) -> bool:
        """Whether the last run continues behind items that the journal lacks."""
        return self._length >= len(self._checksums)

    def apply(self, entry: Entry) -> None:
        """Follow the journal's next entry that counts."""
        if isinstance(entry, Opened):
            self._length = max(0, entry.lengths.get(self._stream, 0))
        elif isinstance(entry, Written) and entry.stream == self._stream:
            if entry.start != self._length or self.has_gap:
                self._length = _GAP
                return
            self._length += len(entry.items)
            self._write(entry.start, entry.items)
        elif isinstance(entry, Kept) and entry.stream == self._stream:
            is_known = self._length <= entry.length < len(self._checksums)
            self._length = entry.length if is_known and self._checksums[entry.length] == entry.checksum else _GAP

    def last_run(self) -> Sequence[int]:
        """Return the checksum for each length that the stream has had in the last run."""
        return () if self.has_gap else self._checksums[: self._length + 1]

    def finish(self) -> None:
        """Remove the items that the job's last run has not written."""
        if self._length + 1 < len(self._checksums):
            self._replace(self._length, [])

    def take(self) -> Change | None:
        """Return the change since the last call, if there is one."""
        change, self._change = self._change, None
        return change

    def position(self, offset: int) -> Position:
        """Return the place of a reader that has applied every change, given the offset of the next entry."""
        return Position(offset, len(self._checksums) - 1, crc32(b"%d" % offset, self._checksums[-1]))

    def resume(self, position: Position) -> bool:
        """Continue for a reader that was at this offset before. Return False if its items were others."""
        del self._checksums[position.length + 1 :]
        self._change = None
        return self.position(position.offset) == position

    def _write(self, start: int, items: list[bytes]) -> None:
        checksums, same = self._checksums, 0
        for item, seen in zip(items, checksums[start + 1 : start + 1 + len(items)], strict=False):
            if crc32(item, checksums[start + same]) != seen:
                break
            same += 1
        if same < len(items):
            self._replace(start + same, items[same:])

    def _replace(self, start: int, items: list[bytes]) -> None:
        checksums = self._checksums
        del checksums[start + 1 :]
        for item in items:
            checksums.append(crc32(item, checksums[-1]))
        if self._change is None or start <= self._change.start:
            self._change = Change(start, items)
        else:
            self._change.items[start - self._change.start :] = items
