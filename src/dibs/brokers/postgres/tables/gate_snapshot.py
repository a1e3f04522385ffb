"""Reads in one round trip what a claim needs to choose parked jobs, and keeps it until the lines change.

Each scan starts at a bookmark from the previous read, so the dead rows of an old transaction do not slow it.
"""

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

import msgspec

from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.postgres.tables import known_terms
from dibs.brokers.sql.gate import covers, limit_terms, lines, rate_table
from dibs.brokers.sql.gate.table import Header, InLine, decode_keys
from dibs.brokers.tables.connection import Connection, Cursor

#: The most jobs of a key's line that a snapshot reads. Such a line usually has room for few.
_OF_KEY = 4
#: The same for the lines of the due jobs.
_MOST = 1000
#: A queue without parked jobs gets a snapshot after this many checks for news. That moves its bookmark past the jobs
#: that other workers took.
_CHECKS_PER_SNAPSHOT = 256
#: A snapshot includes the rate states of the last claim's keys, if there were at most so many.
_FEW_RATED = 8

_TAKE = "SELECT dibs_look_at_gate(?, ?, ?, ?, ?, ?)"
_PAGE = "SELECT CAST(dibs_line(?, ?, ?, ?, ?, ?) AS text)"
_WOKEN = "SELECT CAST(dibs_woken_lines(?, ?, ?, ?, ?, ?) AS text)"
_NEWS = f"SELECT CAST(dibs_read_holders(?, '{{}}') AS text), {limit_terms.HAS_PAUSES}, {limit_terms.HAS_COVERS}"
#: The statements that a worker prepares.
FREQUENT = _TAKE, _NEWS, known_terms.READ, rate_table.READ

#: Each job's turn or 0, its `seq`, whether this is not its own queue, and its keys.
_Page = list[tuple[int, int, bool, str | None]]
#: Each job's `seq` and keys.
_Holders = list[tuple[int, str]]
#: Each line with the first jobs of each priority, the best first.
_Woken = list[tuple[str, list[tuple[int, _Page]]]]


class Timers(msgspec.Struct, array_like=True):
    """The timers of one queue."""

    first_wake: int
    last_set: int


class Woken(msgspec.Struct, array_like=True):
    """All lines of one queue whose timers had run out at a moment, and its next timer."""

    lines: _Woken
    moment: int
    next_wake: int | None


class QueueSnapshot(msgspec.Struct, array_like=True):
    """The parked jobs of one queue at a snapshot."""

    due: int | None
    deadline: int | None
    #: The first jobs of each line and priority, except for the lines `RESTING` and `BEHIND`.
    parts: list[tuple[str, int, _Page]]
    is_paused: bool
    timers: Timers | None
    has_held_back: bool
    #: Each priority with the fields of `TurnClock`. None if the snapshot met no turn.
    clocks: list[tuple[int, int, int]] | None


class GateSnapshot(msgspec.Struct, array_like=True):
    """The result of `dibs_look_at_gate`."""

    #: None if the transaction has written. It may write more under the same xid or roll back, so it sets no bookmark.
    snapshot: str | None
    queues: dict[str, QueueSnapshot]
    woken: dict[str, Woken | None]
    #: The known jobs that still hold their keys, and the jobs that may have started since they were read.
    still_holding: list[int]
    new_holders: _Holders


class _Bookmark(msgspec.Struct, array_like=True):
    """Where the scans of one queue start, apart from the rows that are newer than `snapshot`."""

    snapshot: str | None = None
    due: int | None = None
    deadline: int | None = None
    #: The first turn and place of each line and priority.
    starts: list[tuple[str, int, int, int]] = []
    wake: int | None = None
    has_held_back: bool = False


class GateSnapshots:
    """The snapshots of one connection."""

    def __init__(self, clock: ServerClock) -> None:
        self._clock = clock
        self._bookmarks: dict[str, _Bookmark] = {}
        self._checks: dict[str, int] = {}
        #: A snapshot of the server, and by `seq` the keys of the jobs that held them in it.
        self._seen: str | None = None
        self._holders: dict[int, str] = {}
        self._rated: Collection[str] = ()
        #: The arguments of the last `take`.
        self._queues: Collection[str] = ()
        self._prefix = ""
        self._wanted = 1
        self._last: GateSnapshot | None = None
        #: By `seq`, the keys of the jobs in the lines that were read since `take`.
        self._keys: dict[int, str | None] = {}
        #: For `read_ahead`: the pages that were begun since the snapshot, and what each reader has returned, by key.
        self._pages: list[_Page] = []
        self._ahead: dict[object, dict[str, Any]] = {}
        self._terms = known_terms.KnownTerms()
        #: As they were at the last snapshot.
        self.numbers = limit_terms.Numbers()

    def seen(self, queue: str) -> str | None:
        """Return the server's snapshot for `dibs_gate_news`."""
        return mark.snapshot if (mark := self._bookmarks.get(queue)) else None

    def has_parked(self, queue: str, has_news: bool) -> bool:
        """Tell whether a queue needs a snapshot, given the result of `dibs_gate_news`."""
        self._checks[queue] = checks = self._checks.get(queue, 0) + 1
        return has_news or self.had_parked(queue) or checks >= _CHECKS_PER_SNAPSHOT

    def had_parked(self, queue: str) -> bool:
        """Tell whether the queue's last snapshot found anything."""
        mark = self._bookmarks.get(queue)
        return mark is not None and mark != _Bookmark(mark.snapshot)

    def take(self, connection: Connection, queues: Collection[str], prefix: str, wanted: int) -> None:
        """Take a new snapshot. See `GateTable.take_snapshot`."""
        self._queues, self._prefix, self._wanted = list(queues), prefix, min(wanted, _MOST)
        self._keys = {}
        self.discard()
        self.read(connection)

    def discard(self) -> None:
        """Forget the last snapshot, because a write has changed the lines."""
        self._last = None
        self.discard_keys()

    def discard_keys(self) -> None:
        """Forget what `read_ahead` has read, because keys were locked."""
        self._pages, self._ahead = [], {}

    def read(self, connection: Connection) -> GateSnapshot:
        """Return the last snapshot, or take it again if it was discarded."""
        if self._last is None:
            marks = msgspec.json.encode({queue: self._bookmarks.get(queue) or _Bookmark() for queue in self._queues})
            values = marks.decode(), self._seen, list(self._holders), self._size(""), self._size("key")
            found = connection.execute(_TAKE, (*values, self._clock.now()))
            states = rate_table.ask(connection, self._rated) if self._rated else None
            self.numbers = self._terms.read(connection, self._prefix)
            self._keep_rate_states(self._rated, states)
            self._last = taken = msgspec.json.decode(found.fetchone()[0], type=GateSnapshot)
            if taken.snapshot is not None:
                self._seen, self._holders = taken.snapshot, self.holders(connection)
                for name, queue in taken.queues.items():
                    self._bookmarks[name], self._checks[name] = _to_bookmark(taken.snapshot, queue), 0
        return self._last

    def read_ahead[T](
        self, connection: Connection, keys: Collection[str], read: Callable[[Connection, set[str]], Mapping[str, T]]
    ) -> dict[str, T]:
        """Call `read` for these keys and those of the jobs nearby. A claim asks for one key after the other."""
        known = self._ahead.setdefault(read, {})
        if not known.keys() >= set(keys):
            jobs = [decode_keys(job[-1]) for page in self._pages for job in page]
            nearby = {key for job in jobs if job for key in job.capacities({})}
            missing = nearby.union(keys).difference(known)
            known |= dict.fromkeys(missing) | dict(read(connection, missing))
        return {key: known[key] for key in keys if known[key] is not None}

    def holders(self, connection: Connection) -> dict[int, str]:
        """Return by `seq` the keys of the running jobs that held them at the snapshot."""
        taken = self.read(connection)
        return {seq: self._holders[seq] for seq in taken.still_holding} | dict(taken.new_holders)

    def read_locked(
        self, connection: Connection, keys: Collection[str], rated: Collection[str]
    ) -> tuple[list[Header], dict[str, int]] | None:
        """Return `Locked.holders` and `covered`, and read the rate states of `rated` in the same round trip.

        None means that the first pause or cover has come since the snapshot, so the claim would not look for it.
        """
        self.discard_keys()
        news = connection.execute(_NEWS, (self._seen,))
        states = rate_table.ask(connection, rated) if rated else None
        # After the running jobs, so that a job that fans out in between is not missed.
        covered = dict.fromkeys(keys, 0) | covers.count(connection, keys) if self.numbers.has_covers else {}
        started, has_pauses, has_covers = news.fetchone()
        self._keep_rate_states(rated, states)
        self._rated = rated if len(rated) <= _FEW_RATED else ()
        if has_pauses > self.numbers.has_pauses or has_covers > self.numbers.has_covers:
            return None
        holders = self._holders | dict(msgspec.json.decode(started, type=_Holders))
        return list(holders.values()), covered

    def _keep_rate_states(self, keys: Collection[str], found: Cursor | None) -> None:
        if found is not None:
            self._ahead[rate_table.read] = dict.fromkeys(keys) | rate_table.to_states(found)

    def woken_at(self, connection: Connection, queue: str, now: int) -> Woken | None:
        """Return the snapshot's woken lines, unless other timers have run out at `now`."""
        woken = self.read(connection).woken[queue]
        return woken if woken and woken.moment <= now < (woken.next_wake or math.inf) else None

    def read_woken(self, connection: Connection, queue: str, now: int, future: int, most: int) -> _Woken:
        """Return the lines whose timers have run out at `now`, or were set after `future`."""
        timers = self.read(connection).queues[queue].timers
        if timers is None or (timers.first_wake > now and timers.last_set <= future):
            return []
        if timers.last_set <= future and (woken := self.woken_at(connection, queue, now)):
            return woken.lines
        values = queue, timers.first_wake, now, future, most, self._size("key")
        return msgspec.json.decode(connection.execute(_WOKEN, values).fetchone()[0], type=_Woken)

    def limits_of(self, seqs: Collection[int]) -> dict[int, list[tuple[str, str, int]]]:
        """Return the value of `dibs_limit` that each unique or limited job among these had in its line."""
        found = ((seq, decode_keys(self._keys.get(seq))) for seq in seqs)
        return {
            seq: [(each.limit, each.by, each.cost) for each in (keys, *keys.more)]
            for seq, keys in found
            if keys and (keys.unique or keys.limit)
        }

    def follow(
        self, connection: Connection, part: tuple[str, str, int], page: _Page, wanted: int
    ) -> Iterator[InLine]:
        """Yield the jobs of a queue, line and priority: those of the first page, and then growing pages."""
        _, line, rank = part
        size, step = self._size(line), _OF_KEY + 1
        while True:
            self._pages.append(page)
            self._keys |= {seq: keys for _, seq, _, keys in page}
            yield from ((-rank, *job) for job in page)
            if len(page) < size:
                return
            step *= 8
            size, (turn, seq, _, _) = max(step, wanted), page[-1]
            (text,) = connection.execute(_PAGE, (*part, turn, seq + 1, size)).fetchone()
            page = msgspec.json.decode(text, type=_Page)

    def _size(self, line: str) -> int:
        """Return how many jobs of a line to read. One more than a claim takes shows whether the line ends."""
        return min(self._wanted, _OF_KEY) + 1 if lines.key_of(line) else self._wanted + _OF_KEY


def _to_bookmark(snapshot: str, queue: QueueSnapshot) -> _Bookmark:
    starts = [(line, rank, page[0][0], page[0][1]) for line, rank, page in queue.parts if page]
    wake = queue.timers.first_wake if queue.timers else None
    return _Bookmark(snapshot, queue.due, queue.deadline, starts, wake, queue.has_held_back)
