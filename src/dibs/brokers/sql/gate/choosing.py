"""Chooses the parked jobs that start next.

Due jobs begin in the line "". A job that meets a full key moves to the line of that key, and a claim skips that line
while the key is full. The cost of a claim therefore grows with the running jobs, not with the waiting ones.
"""

from __future__ import annotations

import heapq
import json
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import NamedTuple

from dibs.brokers.sql.gate import numbers
from dibs.brokers.sql.gate.parking import HEADER, HOLDERS, decode_keys, unindex
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IS_PARKED

#: The most jobs that one transaction makes due or moves to another line. That takes about 10 ms.
_AT_ONCE = 2000

#: The header is NULL for a stale row.
_WITH_JOB = f"LEFT JOIN dibs_jobs ON seq = place AND (queue = of_queue OR instr(headers, unique_key)) AND {IS_PARKED}"
_IS_ACTIVE = "NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?1 AND paused = 1)"
# Served by dibs_waiting_line, with one lookup per line.
_FIRST = "SELECT place FROM dibs_waiting WHERE of_queue = ?1 AND line {} ORDER BY line, rank DESC, place LIMIT 1"
_HEADS = f"""
WITH RECURSIVE heads AS (
    SELECT rank, place, line, of_queue, unique_key FROM dibs_waiting
    WHERE of_queue = ?1 AND place = ({_FIRST.format(">= ''")}) AND {_IS_ACTIVE}
    UNION ALL
    SELECT next.rank, next.place, next.line, next.of_queue, next.unique_key
    FROM heads CROSS JOIN dibs_waiting AS next
    ON next.of_queue = ?1 AND next.place = ({_FIRST.format("> heads.line")}))
SELECT -rank, place, queue IS NOT of_queue, ifnull({HEADER}, x''), of_queue, line FROM heads {_WITH_JOB}
"""  # noqa: S608 -- of constants
_PAGE = f"""
SELECT -rank, place, queue IS NOT of_queue, ifnull({HEADER}, x'') FROM dibs_waiting {_WITH_JOB}
WHERE of_queue = ? AND line = ? ORDER BY rank DESC, place LIMIT ? OFFSET ?
"""  # noqa: S608
_HELD = f"SELECT {HEADER} FROM {HOLDERS}"  # noqa: S608
# Served by dibs_waiting_due and dibs_waiting_deadline.
_NOT_DUE = "dibs_waiting INDEXED BY dibs_waiting_due WHERE of_queue = ?1 AND line IS NULL"
_TIMES = f"""
SELECT (SELECT min(not_before) FROM {_NOT_DUE}),
       (SELECT min(deadline) + 1 FROM dibs_waiting WHERE of_queue = ?1 AND deadline NOTNULL)
WHERE {_IS_ACTIVE}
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

#: A job's negative priority, its `seq`, whether this is not its own queue, and its header.
_Row = tuple[int, int, int, bytes]


class Choice(NamedTuple):
    """The result of `choose`."""

    #: The jobs that the caller must now hold, by queue.
    seqs: dict[str, list[int]]
    #: The search stopped early, so the caller must ask again at once.
    is_cut: bool
    #: The limits that running workers declare.
    declared: Collection[str] = ()


def next_times(connection: Connection, queue: str) -> list[int]:
    """Return when the next parked job becomes due, and when the next one expires, if there are such jobs."""
    return [time for row in connection.execute(_TIMES, (queue,)) for time in row if time is not None]


def has_candidates(connection: Connection, queues: Collection[str], prefix: str) -> bool:
    """Tell without a write transaction whether any line of due jobs is open."""
    return next(_Lines(connection, queues, (), prefix).walk(1), None) is not None


def choose(
    connection: Connection,
    queues: Collection[str],
    prefix: str,
    *,
    rivals: Collection[str],
    limit: int,
    now: int,
) -> Choice:
    """Take up to `limit` jobs out of `dibs_waiting`: expired ones, or else the best whose keys have room.

    The jobs in the keys' lines of the queues `rivals` compete for the keys, but stay for their own workers.
    """
    if (expired := _advance_time(connection, queues, limit, now)) is not None:
        return Choice(expired, is_cut=True)
    lines = _Lines(connection, queues, rivals, prefix)
    chosen, blocked = defaultdict[str, list[int]](list), defaultdict[str, list[int]](list)
    stale, count, passed = list[int](), 0, 0
    for seen, (queue, seq, capacities) in enumerate(lines.walk(limit), 1):
        if not capacities:
            stale.append(seq)
        elif (full := lines.acquire(capacities)) is not None:
            blocked[full].append(seq)
        elif queue not in rivals:
            chosen[queue].append(seq)
            count += 1
        if count >= limit or (passed := seen - count) >= _AT_ONCE:
            break
    if blocked:
        connection.executemany(_MOVE, [(line, json.dumps(seqs)) for line, seqs in blocked.items()])
    for seqs in filter(None, (stale, *chosen.values())):
        unindex(connection, seqs)
    return Choice(chosen, is_cut=passed >= _AT_ONCE, declared=lines.declared)


def _advance_time(
    connection: Connection, queues: Collection[str], limit: int, now: int
) -> dict[str, list[int]] | None:
    """Put the jobs that have become due in line, or take the expired jobs of the first queue that has any."""
    for queue in queues:
        due, expiry = connection.execute(_TIMES, (queue,)).fetchone() or (None, None)
        if expiry is not None and expiry <= now:
            expired = connection.execute(_EXPIRED, (queue, now, limit)).fetchall()
            unindex(connection, [seq for seq, _ in expired])
            return {queue: [seq for seq, is_parked in expired if is_parked]}
        if due is not None and due <= now:
            connection.execute(_PROMOTE, (queue, now))
    return None


class _Lines:
    """The lines of some queues and the keys in use. It only reads."""

    def __init__(self, connection: Connection, queues: Collection[str], rivals: Collection[str], prefix: str) -> None:
        self._connection = connection
        self._heads = [head for queue in queues for head in connection.execute(_HEADS, (queue,))]
        self._heads += [head for queue in rivals for head in connection.execute(_HEADS, (queue,)) if head[-1]]
        self.declared, by_hand = numbers.read(connection, prefix) if self._heads else ({}, {})
        self._numbers = self.declared | by_hand
        self._used = defaultdict[str, int](int)
        for (header,) in connection.execute(_HELD) if self._heads else ():
            for key in self._capacities(header):
                self._used[key] += 1

    def walk(self, wanted: int) -> Iterator[tuple[str, int, dict[str, int]]]:
        """Yield each job's queue, `seq` and keys, best first, while its line has room. A stale row has no keys."""
        heap = [(*row, queue, line, self._rest(queue, line, wanted)) for *row, queue, line in self._heads]
        heapq.heapify(heap)
        while heap:
            _, seq, _, header, queue, line, rest = heapq.heappop(heap)
            capacities = self._capacities(header)
            most = capacities.get(line)
            if most is None or self._used[line] < most:
                yield queue, seq, capacities
                if (most is None or self._used[line] < most) and (row := next(rest, None)) is not None:
                    heapq.heappush(heap, (*row, queue, line, rest))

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

    def _rest(self, queue: str, line: str, wanted: int) -> Iterator[_Row]:
        """Yield the jobs behind the first of a line, in growing pages. A key's line usually has room for few."""
        offset, size = 1, 1 if line else wanted
        while page := self._connection.execute(_PAGE, (queue, line, size, offset)).fetchall():
            yield from page
            offset = size = offset + size
