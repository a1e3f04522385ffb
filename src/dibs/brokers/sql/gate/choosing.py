"""Chooses the parked jobs that start next.

Due jobs begin in the line "". A job that meets a full key moves to the line of that key, and a claim skips that line
while the key is full. The cost of a claim therefore grows with the running jobs, not with the waiting ones.

Where claims run at the same time, each chooses without a lock. It then locks the keys of its choice, reads their
holders again, and keeps the jobs that still fit.
"""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from dibs.brokers.sql.gate.table import GateTable, Header, decode_keys
from dibs.brokers.tables.connection import Connection
from dibs.model.keys import MAX_RUNNING

#: The most jobs that one transaction makes due or moves to another line. That takes about 10 ms.
_AT_ONCE = 2000


class Candidate(NamedTuple):
    """A due job."""

    queue: str
    seq: int
    #: As `Keys.capacities`. Empty for an expired job, and for a stale row.
    capacities: dict[str, int]


class Choice(NamedTuple):
    """The result of `choose`."""

    #: The jobs that the caller must now hold.
    jobs: list[Candidate]
    #: The search stopped early, so the caller must ask again at once.
    is_cut: bool
    #: The limits that running workers declare.
    declared: Collection[str] = ()
    #: The keys that another claim had locked.
    busy: Collection[str] = ()


def next_times(connection: Connection, gate: GateTable, queue: str) -> list[int]:
    """Return when the next parked job becomes due, and when the next one expires, if there are such jobs."""
    return [time for time in gate.times(connection, queue) if time is not None]


def has_candidates(connection: Connection, gate: GateTable, queues: Collection[str], prefix: str) -> bool:
    """Tell without a write transaction whether any line of due jobs is open."""
    return next(_Lines(connection, gate, queues, (), prefix, 1).walk(), None) is not None


def choose(
    connection: Connection,
    gate: GateTable,
    queues: Collection[str],
    prefix: str,
    *,
    rivals: Collection[str] = (),
    avoided: Collection[str] = (),
    limit: int,
    now: int,
) -> Choice:
    """Choose up to `limit` jobs: expired ones, or else the best whose keys have room.

    The jobs in the keys' lines of the queues `rivals` compete for the keys, but stay for their own workers. The keys
    `avoided` count as full.
    """
    if (expired := _advance_time(connection, gate, queues, limit, now)) is not None:
        return Choice(expired, is_cut=True)
    lines = _Lines(connection, gate, queues, rivals, prefix, limit)
    lines.close(avoided)
    chosen, blocked = list[Candidate](), defaultdict[str, list[int]](list)
    stale, passed = list[int](), 0
    for seen, job in enumerate(lines.walk(), 1):
        if not job.capacities:
            stale.append(job.seq)
        elif (full := lines.acquire(job.capacities)) is not None:
            blocked[full].append(job.seq)
        elif job.queue not in rivals:
            chosen.append(job)
        if len(chosen) >= limit or (passed := seen - len(chosen)) >= _AT_ONCE:
            break
    if blocked:
        gate.move(connection, blocked)
    if stale:
        gate.remove_stale(connection, stale)
    choice = Choice(chosen, is_cut=passed >= _AT_ONCE, declared=lines.declared)
    if not chosen or not (locked := gate.lock_keys(connection, {key for job in chosen for key in job.capacities})):
        return choice
    lines.count(locked.holders)
    lines.close(locked.busy)
    fitting = [job for job in chosen if lines.acquire(job.capacities) is None]
    return Choice(fitting, choice.is_cut or len(fitting) < len(chosen), lines.declared, locked.busy)


def _advance_time(
    connection: Connection, gate: GateTable, queues: Collection[str], limit: int, now: int
) -> list[Candidate] | None:
    """Put the jobs that have become due in line, or take the expired jobs of the first queue that has any."""
    for queue, (due, expiry) in [(queue, gate.times(connection, queue)) for queue in queues]:
        if expiry is not None and expiry <= now:
            return [Candidate(queue, seq, {}) for seq in gate.find_expired(connection, queue, now, limit)]
        if due is not None and due <= now:
            gate.promote(connection, queue, now, _AT_ONCE)
    return None


class _Lines:
    """The lines of some queues and the keys in use. It only reads."""

    def __init__(
        self,
        connection: Connection,
        gate: GateTable,
        queues: Collection[str],
        rivals: Collection[str],
        prefix: str,
        wanted: int,
    ) -> None:
        self._lines = [(queue, *line) for queue in queues for line in gate.lines(connection, queue, wanted)]
        self._lines += [(queue, *line) for queue in rivals for line in gate.lines(connection, queue, 1) if line[0]]
        self.declared, by_hand = gate.numbers(connection, prefix) if self._lines else ({}, {})
        self._numbers = self.declared | by_hand
        self.count(gate.holders(connection) if self._lines else ())

    def count(self, holders: Iterable[Header]) -> None:
        """Count the keys of these jobs as used, and no others."""
        self._used = defaultdict[str, int](int)
        for header in holders:
            for key in self._capacities(header):
                self._used[key] += 1

    def close(self, keys: Iterable[str]) -> None:
        """Count these keys as full."""
        self._used.update(dict.fromkeys(keys, MAX_RUNNING))

    def walk(self) -> Iterator[Candidate]:
        """Yield the jobs, best first, while their line has room."""
        heap = [(*next(rest), queue, line, rest) for queue, line, rest in self._lines]
        heapq.heapify(heap)
        while heap:
            _, seq, _, header, queue, line, rest = heapq.heappop(heap)
            capacities = self._capacities(header)
            most = capacities.get(line)
            if most is None or self._used[line] < most:
                yield Candidate(queue, seq, capacities)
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

    def _capacities(self, header: Header) -> dict[str, int]:
        return {} if (keys := decode_keys(header)) is None else keys.capacities(self._numbers)
