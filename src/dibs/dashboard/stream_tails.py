"""The ends of a job's streams, as its page shows them. Each update of the page reads only the new entries."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import NamedTuple

from dibs.client.stream_cursor import StreamCursor
from dibs.dashboard.wording import LONGEST
from dibs.errors import ResultNotKept
from dibs.ledger.ledger import Ledger
from dibs.model.stream_view import Change
from dibs.operations.stream_text import as_text

#: The most streams that a page shows.
_STREAMS = 20


class ShownStream(NamedTuple):
    """One stream on a page."""

    name: str
    length: int
    #: That of the last items, and whether it lacks the stream's beginning.
    text: str
    is_cut: bool


class ShownStreams(NamedTuple):
    """A job's streams on a page."""

    first: list[ShownStream]
    others: int = 0
    #: Why they cannot be shown.
    trouble: str | None = None


class _Tail:
    """The last items of a stream: no more than it takes to have `LONGEST` bytes."""

    def __init__(self) -> None:
        self._start = 0
        self._items: list[bytes] = []

    def apply(self, change: Change) -> None:
        self._start = min(self._start, change.start)
        self._items[change.start - self._start :] = change.items
        cut, size_bytes = len(self._items), 0
        while cut and size_bytes < LONGEST:
            cut -= 1
            size_bytes += len(self._items[cut])
        self._start += cut
        del self._items[:cut]

    def show(self, name: str) -> ShownStream:
        text = as_text(self._items)
        return ShownStream(name, self._start + len(self._items), text[-LONGEST:], bool(self._start or text[LONGEST:]))


class StreamTails:
    """Follows all streams of one job. One thread at a time may use it."""

    def __init__(self, ledger: Callable[[], Ledger], job_id: str) -> None:
        self._ledger = ledger
        self._cursor = StreamCursor(job_id, None)
        self._tails: dict[str, _Tail] = {}

    def read(self) -> ShownStreams:
        """Read the journal to its end."""
        try:
            self._advance()
        except ResultNotKept as error:  # a later run may write everything again
            self._cursor, self._tails = StreamCursor(self._cursor.job_id, None), {}
            return ShownStreams([], trouble=str(error))
        first = [tail.show(name) for name, tail in islice(self._tails.items(), _STREAMS)]
        return ShownStreams(first, len(self._tails) - len(first))

    def _advance(self) -> None:
        cursor = self._cursor
        while True:
            request = cursor.job_id, cursor.offset
            if (page := self._ledger().journal_pages([request]).get(request)) is None:
                return
            for name, change in cursor.read(page).items():
                self._tails.setdefault(name, _Tail()).apply(change)
            if not cursor.is_behind:
                return
