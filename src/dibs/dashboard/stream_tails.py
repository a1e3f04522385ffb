"""The ends of a job's streams, as its page shows them. An update of the page reads only the new entries.

Only the shown text is kept. So if a later run replaces items, the journal is read again.
"""

import threading
from itertools import islice
from typing import NamedTuple

from dibs.client.stream_cursor import StreamCursor
from dibs.dashboard.wording import LONGEST
from dibs.errors import AccessRefused, ResultNotKept
from dibs.ledger.job_info import JobInfo
from dibs.ledger.ledger import Ledger
from dibs.operations.stream_text import as_text

#: The most streams that a page shows.
_STREAMS = 20
#: The most jobs whose place in the journal is kept. Each viewer may watch another one.
_JOBS = 256


class ShownStream(NamedTuple):
    """One stream on a page."""

    name: str
    length: int = 0
    #: That of the last items, and whether it lacks the stream's beginning.
    text: str = ""
    is_cut: bool = False

    def extended(self, items: list[bytes]) -> ShownStream:
        """Return it with further items."""
        text = self.text + as_text(items, self.text)
        return ShownStream(self.name, self.length + len(items), text[-LONGEST:], self.is_cut or len(text) > LONGEST)


class ShownStreams(NamedTuple):
    """A job's streams on a page."""

    first: list[ShownStream]
    others: int = 0
    #: Why they cannot be shown.
    trouble: str | None = None


class StreamTails:
    """The streams of the jobs that were shown last. Thread-safe: a thread takes a job's state out while it reads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: By id and time of the enqueue, because a new job can have an old id.
        self._jobs: dict[tuple[str, int | None], _JobTails] = {}

    def read(self, ledger: Ledger, job: JobInfo) -> ShownStreams:
        """Read a job's journal to its end."""
        key = job.id, job.enqueued
        with self._lock:
            tails = self._jobs.pop(key, None) or _JobTails(job.id)
        try:
            if not tails.extend(ledger):
                tails = _JobTails(job.id)
                tails.extend(ledger)
        except (ResultNotKept, AccessRefused) as error:  # a role may have all that the rest of the page needs
            return ShownStreams([], trouble=str(error))
        shown = tails.show()
        with self._lock:
            self._jobs[key] = tails
            if len(self._jobs) > _JOBS:
                del self._jobs[next(iter(self._jobs))]
        return shown


class _JobTails:
    def __init__(self, job_id: str) -> None:
        self._cursor = StreamCursor(job_id, None)
        #: None for a stream that is not shown.
        self._streams: dict[str, ShownStream | None] = {}

    def extend(self, ledger: Ledger) -> bool:
        """Add the new items. Return False if shown ones were replaced, which makes this object useless."""
        cursor = self._cursor
        while True:
            request = cursor.job_id, cursor.offset
            if (page := ledger.journal_pages([request]).get(request)) is None:
                return True
            cursor.read(page)
            if not cursor.is_behind:
                break
        for name, change in cursor.take().items():
            shown = self._streams.setdefault(name, ShownStream(name) if len(self._streams) < _STREAMS else None)
            if shown is not None:
                if change.start != shown.length:
                    return False
                self._streams[name] = shown.extended(change.items)
        return True

    def show(self) -> ShownStreams:
        first = list(filter(None, islice(self._streams.values(), _STREAMS)))
        return ShownStreams(first, len(self._streams) - len(first))
