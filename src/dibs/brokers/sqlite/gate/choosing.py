"""Chooses the parked jobs that start next.

Due jobs begin in the line "". A job that meets a full key moves to the line of that key, and a claim skips that line
while the key is full. The cost of a claim therefore grows with the running jobs, not with the waiting ones.
"""

from __future__ import annotations

import heapq
import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from dibs.brokers.sqlite.gate import numbers
from dibs.brokers.sqlite.gate.parking import HEADER, HOLDERS, decode_keys, unindex
from dibs.ledger.tables import IS_PARKED

#: The most jobs that one transaction makes due or moves to another line. That takes about 10 ms.
_AT_ONCE = 2000

#: The header is NULL for a stale row.
_WITH_JOB = f"LEFT JOIN dibs_jobs ON seq = place AND queue = of_queue AND {IS_PARKED}"
# Served by dibs_waiting_line, with one lookup per line.
_FIRST = "SELECT place FROM dibs_waiting WHERE of_queue = ?1 AND line {} ORDER BY line, rank DESC, place LIMIT 1"
_HEADS = f"""
WITH RECURSIVE heads AS (
    SELECT rank, place, line, of_queue FROM dibs_waiting WHERE place = ({_FIRST.format(">= ''")})
    UNION ALL
    SELECT next.rank, next.place, next.line, next.of_queue
    FROM heads CROSS JOIN dibs_waiting AS next ON next.place = ({_FIRST.format("> heads.line")}))
SELECT -rank, place, {HEADER}, line FROM heads {_WITH_JOB}
"""  # noqa: S608 -- of constants
_PAGE = f"""
SELECT -rank, place, {HEADER} FROM dibs_waiting {_WITH_JOB}
WHERE of_queue = ? AND line = ? ORDER BY rank DESC, place LIMIT ? OFFSET ?
"""  # noqa: S608
_HELD = f"SELECT {HEADER} FROM {HOLDERS}"  # noqa: S608
# Served by dibs_waiting_due and dibs_waiting_deadline.
_NOT_DUE = "dibs_waiting INDEXED BY dibs_waiting_due WHERE of_queue = ?1 AND line IS NULL"
_TIMES = f"""
SELECT (SELECT min(not_before) FROM {_NOT_DUE}),
       (SELECT min(deadline) + 1 FROM dibs_waiting WHERE of_queue = ?1 AND deadline NOTNULL),
       EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?1 AND paused = 1)
"""  # noqa: S608
_PROMOTE = f"""
UPDATE dibs_waiting SET line = ''
WHERE place IN (SELECT place FROM {_NOT_DUE} AND not_before <= ?2 ORDER BY not_before LIMIT {_AT_ONCE})
"""  # noqa: S608
_EXPIRED = f"""
SELECT place, expires = deadline FROM dibs_waiting {_WITH_JOB} WHERE of_queue = ? AND deadline < ?
ORDER BY deadline LIMIT ?
"""  # noqa: S608
# Served by the primary key.
_MOVE = "UPDATE dibs_waiting SET line = ? WHERE place IN (SELECT value FROM json_each(?))"

#: The negative priority, the `seq` and the header of a job.
_Row = tuple[int, int, bytes | None]


class Choice(NamedTuple):
    """The result of `choose`."""

    #: The jobs that the caller must now hold.
    seqs: list[int]
    #: The search stopped early, so the caller must ask again at once.
    is_cut: bool


def next_time(connection: sqlite3.Connection, queue: str) -> int | None:
    """Return when the next parked job becomes due or expires."""
    *times, _ = connection.execute(_TIMES, (queue,)).fetchone()
    return min((time for time in times if time is not None), default=None)


def has_candidates(connection: sqlite3.Connection, queue: str, prefix: str) -> bool:
    """Tell without a write transaction whether any line of due jobs is open."""
    return next(_Lines(connection, queue, prefix).walk(1), None) is not None


def choose(connection: sqlite3.Connection, queue: str, prefix: str, *, limit: int, now: int) -> Choice:
    """Take up to `limit` jobs out of `dibs_waiting`: expired ones, or else the best whose keys have room."""
    due, expiry, is_paused = connection.execute(_TIMES, (queue,)).fetchone()
    if is_paused:
        return Choice([], is_cut=False)
    if expiry is not None and expiry <= now:
        expired = connection.execute(_EXPIRED, (queue, now, limit)).fetchall()
        unindex(connection, [seq for seq, _ in expired])
        return Choice([seq for seq, is_parked in expired if is_parked], is_cut=True)
    if due is not None and due <= now:
        connection.execute(_PROMOTE, (queue, now))
    lines = _Lines(connection, queue, prefix)
    chosen, stale, blocked = list[int](), list[int](), defaultdict[str, list[int]](list)
    passed = 0
    for seen, (seq, capacities) in enumerate(lines.walk(limit), 1):
        if not capacities:
            stale.append(seq)
        elif (full := lines.acquire(capacities)) is None:
            chosen.append(seq)
        else:
            blocked[full].append(seq)
        if len(chosen) >= limit or (passed := seen - len(chosen)) >= _AT_ONCE:
            break
    if blocked:
        connection.executemany(_MOVE, [(line, json.dumps(seqs)) for line, seqs in blocked.items()])
    if chosen or stale:
        unindex(connection, chosen + stale)
    return Choice(chosen, is_cut=passed >= _AT_ONCE)


class _Lines:
    """The lines of one queue and the keys in use. It only reads."""

    def __init__(self, connection: sqlite3.Connection, queue: str, prefix: str) -> None:
        self._connection = connection
        self._queue = queue
        self._heads = connection.execute(_HEADS, (queue,)).fetchall()
        self._numbers = numbers.current(connection, prefix) if self._heads else {}
        self._used = defaultdict[str, int](int)
        for (header,) in connection.execute(_HELD) if self._heads else ():
            for key in self._capacities(header):
                self._used[key] += 1

    def walk(self, wanted: int) -> Iterator[tuple[int, dict[str, int]]]:
        """Yield each job's `seq` and keys, best first, while its line has room. A stale row has no keys."""
        heap = [(*head, self._rest(head[-1], wanted)) for head in self._heads]
        heapq.heapify(heap)
        while heap:
            _, seq, header, line, rest = heapq.heappop(heap)
            capacities = self._capacities(header)
            most = capacities.get(line)
            if most is None or self._used[line] < most:
                yield seq, capacities
                if (most is None or self._used[line] < most) and (row := next(rest, None)) is not None:
                    heapq.heappush(heap, (*row, line, rest))

    def acquire(self, capacities: dict[str, int]) -> str | None:
        """Count a job's keys as used, or return the first one that is full."""
        for key, most in capacities.items():
            if self._used[key] >= most:
                return key
        for key in capacities:
            self._used[key] += 1
        return None

    def _capacities(self, header: bytes | None) -> dict[str, int]:
        return {} if (keys := decode_keys(header)) is None else keys.capacities(self._numbers)

    def _rest(self, line: str, wanted: int) -> Iterator[_Row]:
        """Yield the jobs behind the first of a line, in growing pages. A key's line usually has room for few."""
        offset, size = 1, 1 if line else wanted
        while page := self._connection.execute(_PAGE, (self._queue, line, size, offset)).fetchall():
            yield from page
            offset = size = offset + size
