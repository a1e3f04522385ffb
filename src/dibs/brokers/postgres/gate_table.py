"""The gate's statements for PostgreSQL, where producers and workers write at the same time. See `schema/gate.sql`.

One round trip reads all that a claim needs to choose. Each scan starts at a bookmark from the previous look, so an
old snapshot does not slow it. Calls of one unique key merge in turns, and a claim never waits for a key.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import starmap

import msgspec

from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.sql import rows
from dibs.brokers.sql.gate import numbers
from dibs.brokers.sql.gate.table import GatedJob, GateTable, Header, InLine, Locked, WaitingRow, to_jobs
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import PARKED
from dibs.model.keys import KEYS

#: The line of the calls that were stored in a caller's transaction, and are not merged yet.
_UNMERGED = "!"
#: The most jobs of a key's line that a look reads. Such a line usually has room for few.
_OF_KEY = 4
#: The same for the line of the due jobs.
_MOST = 1000
#: A queue without parked jobs gets a look after this many checks for news. That moves its bookmark past the jobs that
#: other workers took.
_CHECKS_PER_LOOK = 256

_FIND = "SELECT * FROM dibs_find_gated_1(?)"
_FIND_UNMERGED = "SELECT * FROM dibs_find_unmerged_1(?, ?, ?)"
_WAITING = "SELECT * FROM dibs_find_waiting_1(?)"
_RUNNING = "SELECT * FROM dibs_find_running_1(?)"
_DROP_CALLS = "SELECT dibs_drop_calls_1(?)"
# Served by the primary key.
_SET_HEADERS = "UPDATE dibs_calls SET headers = ? WHERE seq = ?"
_PARK = "SELECT dibs_park_1(?, ?)"
_BLOCKED_QUEUES = "SELECT name FROM dibs_blocked_queues"
_LOOK = "SELECT dibs_look_at_gate_1(?, ?, ?, ?, ?)"
_PAGE = "SELECT CAST(dibs_line_1(?, ?, ?, ?, ?) AS text)"
_PROMOTE = "SELECT dibs_promote_parked_1(?, ?, ?, ?)"
_EXPIRED = "SELECT * FROM dibs_find_expired_1(?, ?, ?, ?)"
_TRY_KEYS = "SELECT * FROM dibs_try_keys_1(?)"
_HOLDERS = "SELECT CAST(dibs_holders_1(?, ?) AS text)"
_MOVE = "SELECT dibs_move_parked_1(?, ?)"
_REMOVE_STALE = "SELECT dibs_remove_stale_1(?)"
_HOLD = f"SELECT {rows.columns(rows.ClaimedRow)} FROM dibs_hold_parked_1(?, ?, ?, ?)"  # noqa: S608 -- of constants
_MAKE_DURABLE = "SELECT set_config('synchronous_commit', 'on', true)"

#: Each job's `seq`, whether this is not its own queue, and its keys.
_Page = list[tuple[int, bool, str | None]]
#: Each job's `seq` and keys.
_Holders = list[tuple[int, str]]


class _Queue(msgspec.Struct, array_like=True):
    """The parked jobs of one queue at a look."""

    due: int | None
    deadline: int | None
    #: The first jobs of each line and priority.
    parts: list[tuple[str, int, _Page]]
    is_paused: bool


class _Look(msgspec.Struct, array_like=True):
    """The result of `dibs_look_at_gate_1`."""

    #: None if the transaction has written. It may write more under the same xid or roll back, so it sets no bookmark.
    snapshot: str | None
    queues: dict[str, _Queue]
    holders: _Holders


class _Bookmark(msgspec.Struct, array_like=True):
    """Where the scans of one queue start, apart from the rows that are newer than the snapshot."""

    snapshot: str | None = None
    due: int | None = None
    deadline: int | None = None
    #: The first place of each line and priority.
    starts: list[tuple[str, int, int]] = []


class PostgresGateTable(GateTable):
    """See `GateTable`. It belongs to one connection."""

    def __init__(self, clock: ServerClock) -> None:
        self._clock = clock
        self._bookmarks: dict[str, _Bookmark] = {}
        self._checks: dict[str, int] = {}
        #: A snapshot, and the jobs that held keys in it.
        self._known_holders: tuple[str | None, list[int]] = None, []
        #: The arguments of the last `look`.
        self._queues: Collection[str] = ()
        self._prefix = ""
        self._wanted = 1
        #: None after a write that changes the lines.
        self._look: _Look | None = None
        self._numbers: tuple[dict[str, int], dict[str, int]] = {}, {}

    def seen(self, queue: str) -> str | None:
        """Return the snapshot for `dibs_gate_news_1`."""
        return mark.snapshot if (mark := self._bookmarks.get(queue)) else None

    def has_parked(self, queue: str, has_news: bool) -> bool:
        """Tell whether a queue needs a look, given the result of `dibs_gate_news_1`."""
        mark = self._bookmarks.get(queue) or _Bookmark()
        self._checks[queue] = checks = self._checks.get(queue, 0) + 1
        is_known = bool(mark.starts) or mark.due is not None or mark.deadline is not None
        return has_news or is_known or checks >= _CHECKS_PER_LOOK

    def find(self, connection: Connection, ids: Sequence[str]) -> Iterable[GatedJob]:
        """See `GateTable.find`."""
        return to_jobs(connection.execute(_FIND, (list(ids),)))

    def find_unmerged(self, connection: Connection, queues: Collection[str], most: int) -> list[GatedJob]:
        """See `GateTable.find_unmerged`."""
        found = [
            connection.execute(_FIND_UNMERGED, (queue, page[0][0], most))
            for queue in queues
            for line, _, page in self._read(connection).queues[queue].parts
            if line == _UNMERGED and page
        ]
        return sorted((job for each in found for job in to_jobs(each)), key=lambda job: job.seq)

    def find_waiting(self, connection: Connection, unique: Collection[str]) -> Iterable[GatedJob]:
        """See `GateTable.find_waiting`."""
        return to_jobs(connection.execute(_WAITING, (list(unique),)))

    def find_running(self, connection: Connection, unique: Collection[str]) -> Iterable[GatedJob]:
        """See `GateTable.find_running`."""
        return to_jobs(connection.execute(_RUNNING, (list(unique),)))

    def drop_calls(self, connection: Connection, ids: Sequence[str]) -> None:
        """See `GateTable.drop_calls`."""
        connection.execute(_DROP_CALLS, (list(ids),))

    def set_keys(self, connection: Connection, job: GatedJob) -> None:
        """See `GateTable.set_keys`."""
        headers = msgspec.json.decode(job.headers, type=dict[str, msgspec.Raw])
        connection.execute(_SET_HEADERS, (_to_json({**headers, KEYS: job.keys}), job.seq))

    def park(self, connection: Connection, jobs: Sequence[GatedJob], waiting: Sequence[WaitingRow]) -> None:
        """See `GateTable.park`."""
        parked = [
            (job.seq, PARKED + job.not_before, job.priority, job.expires, _to_json(job.keys), job.keys.unique or None)
            for job in jobs
        ]
        connection.execute(_PARK, (_to_json(parked), _to_json(waiting)))
        self._look = None

    def blocked_queues(self, connection: Connection) -> list[str]:
        """Return the queues that ever had such a job. An exact answer would have to scan dead rows."""
        return [name for (name,) in connection.execute(_BLOCKED_QUEUES)]

    def look(self, connection: Connection, queues: Collection[str], prefix: str, wanted: int) -> None:
        """See `GateTable.look`."""
        self._queues, self._prefix, self._wanted, self._look = list(queues), prefix, min(wanted, _MOST), None
        self._read(connection)

    def times(self, connection: Connection, queue: str) -> tuple[int | None, int | None]:
        """See `GateTable.times`. A call that waits to be merged counts as due."""
        found = self._read(connection).queues[queue]
        if found.is_paused:
            return None, None
        has_unmerged = any(line == _UNMERGED and page for line, _, page in found.parts)
        return 0 if has_unmerged else found.due, None if found.deadline is None else found.deadline + 1

    def lines(self, connection: Connection, queue: str, wanted: int) -> list[tuple[str, Iterator[InLine]]]:
        """See `GateTable.lines`. Each priority is a part of its own."""
        found = self._read(connection).queues[queue]
        return [
            (line, self._follow(connection, (queue, line, rank), page, wanted))
            for line, rank, page in found.parts
            if page and line != _UNMERGED and not found.is_paused
        ]

    def numbers(self, connection: Connection, prefix: str) -> tuple[dict[str, int], dict[str, int]]:  # noqa: ARG002
        """See `GateTable.numbers`."""
        return self._numbers

    def holders(self, connection: Connection) -> list[Header]:
        """See `GateTable.holders`."""
        return [keys for _, keys in self._read(connection).holders]

    def promote(self, connection: Connection, queue: str, now: int, most: int) -> None:
        """See `GateTable.promote`."""
        if (due := self._read(connection).queues[queue].due) is not None and due <= now:
            connection.execute(_PROMOTE, (queue, due, now, most))
            self._look = None

    def find_expired(self, connection: Connection, queue: str, now: int, most: int) -> list[int]:
        """See `GateTable.find_expired`."""
        deadline = self._read(connection).queues[queue].deadline
        self._look = None
        return [seq for (seq,) in connection.execute(_EXPIRED, (queue, deadline, now, most))]

    def lock_keys(self, connection: Connection, keys: Collection[str]) -> Locked:
        """See `GateTable.lock_keys`. The holders are read by a later statement, whose snapshot follows the locks."""
        busy = connection.execute(_TRY_KEYS, (list(keys),))
        (text,) = connection.execute(_HOLDERS, self._known_holders).fetchone()
        return Locked({key for (key,) in busy}, [keys for _, keys in msgspec.json.decode(text, type=_Holders)])

    def move(self, connection: Connection, lines: Mapping[str, Sequence[int]]) -> None:
        """See `GateTable.move`."""
        connection.executemany(_MOVE, lines.items())
        self._look = None

    def remove_stale(self, connection: Connection, seqs: Sequence[int]) -> None:
        """See `GateTable.remove_stale`."""
        connection.execute(_REMOVE_STALE, (seqs,))
        self._look = None

    def hold(
        self, connection: Connection, seqs: Sequence[int], queue: str, receipt: int, now: int
    ) -> list[rows.ClaimedRow]:
        """See `GateTable.hold`."""
        self._look = None
        held = starmap(rows.ClaimedRow, connection.execute(_HOLD, (seqs, queue, receipt, now)))
        return [rows.shift(row, -self._clock.skew) for row in held]

    def make_durable(self, connection: Connection) -> None:
        """See `GateTable.make_durable`."""
        connection.execute(_MAKE_DURABLE)

    def _read(self, connection: Connection) -> _Look:
        """Return the last look, or take it again if the lines were changed since."""
        if self._look is None:
            marks = _to_json({queue: self._bookmarks.get(queue) or _Bookmark() for queue in self._queues})
            found = connection.execute(_LOOK, (marks, *self._known_holders, self._size(""), self._size("key")))
            self._numbers = numbers.read(connection, self._prefix)
            self._look = look = msgspec.json.decode(found.fetchone()[0], type=_Look)
            if look.snapshot is not None:
                self._known_holders = look.snapshot, [seq for seq, _ in look.holders]
                for name, queue in look.queues.items():
                    starts = [(line, rank, page[0][0]) for line, rank, page in queue.parts if page]
                    self._bookmarks[name] = _Bookmark(look.snapshot, queue.due, queue.deadline, starts)
                    self._checks[name] = 0
        return self._look

    def _size(self, line: str) -> int:
        """Return how many jobs of a line a look reads. One more than a claim takes shows whether the line ends."""
        return min(self._wanted, _OF_KEY) + 1 if line else self._wanted + _OF_KEY

    def _follow(
        self, connection: Connection, part: tuple[str, str, int], page: _Page, wanted: int
    ) -> Iterator[InLine]:
        """Yield the jobs of one priority in a line: those of the look, and then growing pages."""
        _, line, rank = part
        size = self._size(line)
        while True:
            yield from ((-rank, *job) for job in page)
            if len(page) < size:
                return
            size = max(8 * size, wanted)
            (text,) = connection.execute(_PAGE, (*part, page[-1][0] + 1, size)).fetchone()
            page = msgspec.json.decode(text, type=_Page)


def _to_json(value: object) -> str:
    return msgspec.json.encode(value).decode()
