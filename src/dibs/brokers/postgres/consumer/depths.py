"""Counts the ready jobs for the statistics, once per minute and queue.

The count shares the worker's only connection. Long queues, and many queues, are therefore counted in slices, between
which jobs and heartbeats go on. Each count first updates the lists of queues.
"""
# ruff: noqa: S608 -- built from constants

import time
from collections.abc import Collection, Generator, Iterator

from dibs.brokers.postgres.editing import swap
from dibs.brokers.postgres.tables import gate_table
from dibs.brokers.sql import queue_list
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.job_table import COUNT_DUE
from dibs.brokers.tables.ledger import queue_stats
from dibs.brokers.tables.ledger.queue_stats import Begun
from dibs.brokers.tables.states import READY

#: The ready jobs that one statement counts, which takes about 10 ms, and the seconds between two.
_SLICE, _PAUSE = 50_000, 0.2
#: The queues that one step counts.
_QUEUES = 100

# Served by the primary key.
_COUNTED = "SELECT queue FROM dibs_minutes WHERE minute = ? AND queue = ANY(?) AND depth IS NOT NULL"
# Served by dibs_ready, in its order, and by dibs_by_due.
_FIRST = f"""
SELECT (SELECT count(*) FROM (
            SELECT FROM dibs_states WHERE state = {READY} AND queue = :queue
            ORDER BY lane DESC, xid, seq LIMIT :limit) AS ready),
       {swap(COUNT_DUE, "dibs_jobs", "dibs_states")}
"""
_NEXT_LANE = f"SELECT max(lane) FROM dibs_states WHERE state = {READY} AND queue = ? AND lane < ?"
_REST = f"FROM dibs_states WHERE state = {READY} AND queue = ? AND lane = ? AND (xid, seq) > (CAST(? AS xid8), ?)"
_END_OF_SLICE = f"SELECT CAST(xid AS text) AS place, seq {_REST} ORDER BY xid, seq OFFSET ? LIMIT 1"
_COUNT_REST = f"SELECT count(*) {_REST}"


class PostgresDepths:
    """Counts on one session. An error abandons the count, which leaves a gap in a chart."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._connection = session.connection
        self._wanted: set[Begun] = set()
        self._counting: Iterator[bool] | None = None
        self._next_step = 0.0

    def add(self, minutes: Collection[Begun]) -> None:
        """Ask for a count. It also covers the queues in which no job ends, because jobs pile up there."""
        self._wanted.update(minutes)

    @property
    def is_counting(self) -> bool:
        """Whether `step` has more to do."""
        return self._counting is not None or bool(self._wanted)

    def step(self) -> None:
        """Count one slice, if any is due."""
        if self._counting is None and self._wanted:
            self._counting, self._wanted, self._next_step = self._count(self._wanted), set(), 0.0
        if self._counting is not None and time.monotonic() >= self._next_step:
            with self._session.read():
                if not next(self._counting, False):
                    self._counting = None
            self._next_step = time.monotonic() + _PAUSE

    def _count(self, begun: set[Begun]) -> Iterator[bool]:
        minute = max(each.minute for each in begun)
        queue_list.complete(self._session)  # readers that may not write have less to search
        gate_table.forget_empty_queues(self._connection)
        ended = {each.queue for each in begun if each.minute == minute}
        ended -= {queue for (queue,) in self._connection.execute(_COUNTED, (minute, list(ended)))}
        # Concurrent writers must agree on an order.
        queues = sorted(ended.union(queue_stats.uncounted(self._connection, minute)))
        for first in range(0, len(queues), _QUEUES):
            if first:
                yield True
            wanted = {"limit": _SLICE, "now": self._session.jobs.now()}
            firsts = {
                queue: self._connection.execute(_FIRST, wanted | {"queue": queue})
                for queue in queues[first : first + _QUEUES]
            }
            depths: dict[Begun, int] = {}
            for queue, (ready, due) in [(queue, cursor.fetchone()) for queue, cursor in firsts.items()]:
                depth = due + (ready if ready < _SLICE else (yield from self._count_ready(queue)))
                if depth or queue in ended:
                    depths[Begun(minute, queue)] = depth
            if depths:
                queue_stats.set_depths(self._connection, depths)

    def _count_ready(self, queue: str) -> Generator[bool, None, int]:
        connection, total, lane = self._connection, 0, 2**15
        while (lane := connection.execute(_NEXT_LANE, (queue, lane)).fetchone()[0]) is not None:
            after = "0", 0
            while end := connection.execute(_END_OF_SLICE, (queue, lane, *after, _SLICE - 1)).fetchone():
                total, after = total + _SLICE, end
                yield True
            total += connection.execute(_COUNT_REST, (queue, lane, *after)).fetchone()[0]
        return total
