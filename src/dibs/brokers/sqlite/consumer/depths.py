"""Counts the ready jobs for the statistics, once per minute and queue.

A million jobs take a tenth of a second. A separate thread therefore counts them in slices, with pauses, so that
neither jobs nor writers are delayed.
"""
# ruff: noqa: S608 -- built from constants

import sqlite3
import threading
from collections.abc import Collection, Iterator
from contextlib import suppress

from dibs.brokers.sql.job_table import COUNT_DUE
from dibs.brokers.sqlite.storage.store import Store
from dibs.brokers.tables.ledger import queue_stats
from dibs.brokers.tables.ledger.queue_stats import Begun
from dibs.brokers.tables.states import READY
from dibs.errors import BrokerError
from dibs.model.message import now_ms

#: Seconds that the thread waits for other writers. Closing the consumer waits for the thread.
_TIMEOUT = 0.5
#: Seconds between two reads, each of which takes one or two milliseconds.
_PAUSE = 0.02
#: The jobs that one read counts.
_SLICE = 10_000
#: SQLite's largest and smallest integer, which are beyond every priority and `seq`.
_MOST, _LEAST = 2**63 - 1, -(2**63)

# The first two are served by dibs_ready, the third by dibs_by_due.
_NEXT_PRIORITY = (
    f"SELECT max(priority) FROM dibs_jobs WHERE state = {READY} AND queue = :queue AND priority < :priority"
)
_COUNT_SLICE = f"""
SELECT count(*), max(seq) FROM (
    SELECT seq FROM dibs_jobs WHERE state = {READY} AND queue = :queue AND priority = :priority AND seq > :seq
    ORDER BY seq LIMIT :limit)
"""
_COUNT_DUE = f"SELECT {COUNT_DUE}"


class SqliteDepths:
    """Counts for one consumer. Called by one thread."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._thread: threading.Thread | None = None
        self._is_closing = threading.Event()

    def count(self, begun: Collection[Begun]) -> None:
        """Start counting, unless a count is running. Each settle names a minute again until it is counted."""
        if self._thread is None or not self._thread.is_alive():
            thread = threading.Thread(target=self._count, args=(begun,), name="dibs-depths", daemon=True)
            with suppress(RuntimeError):  # no thread is available, which leaves a gap in a chart
                thread.start()
                self._thread = thread

    def close(self) -> None:
        """Abandon the running count."""
        self._is_closing.set()
        if self._thread is not None:
            self._thread.join()

    def _count(self, begun: Collection[Begun]) -> None:
        try:
            with self._store.read():
                connection = self._store.connect(synchronous="NORMAL")
            try:
                with self._store.read():
                    self._store.limit_waiting(connection, _TIMEOUT)
                    depths = {each: self._sum(count_waiting(connection, each.queue)) for each in begun}
                    depths |= self._neglected(connection, begun)
                if not self._is_closing.is_set():
                    with self._store.write(connection):
                        queue_stats.set_depths(connection, depths)
            finally:
                self._store.disconnect(connection)
        except BrokerError:
            return  # a gap in a chart; the consumer's next call reports the fault

    def _neglected(self, connection: sqlite3.Connection, begun: Collection[Begun]) -> dict[Begun, int]:
        """Count the jobs of the queues in which no job ends, because jobs pile up there."""
        minute = max(each.minute for each in begun)
        others = {Begun(minute, queue) for queue in queue_stats.uncounted(connection, minute)}.difference(begun)
        counted = {each: self._sum(count_waiting(connection, each.queue)) for each in others}
        return {each: count for each, count in counted.items() if count}

    def _sum(self, counts: Iterator[int]) -> int:
        total = next(counts)
        for count in counts:
            total += count
            if count >= _SLICE and self._is_closing.wait(_PAUSE):
                break
        return total


def count_waiting(connection: sqlite3.Connection, queue: str) -> Iterator[int]:
    """Yield partial counts of a queue's ready jobs: first the delayed and parked ones, then the others in slices."""
    yield connection.execute(_COUNT_DUE, {"queue": queue, "now": now_ms()}).fetchone()[0]
    wanted = {"queue": queue, "priority": _MOST, "seq": _LEAST, "limit": _SLICE}
    while (priority := connection.execute(_NEXT_PRIORITY, wanted).fetchone()[0]) is not None:
        wanted |= {"priority": priority, "seq": _LEAST}
        while True:
            count, wanted["seq"] = connection.execute(_COUNT_SLICE, wanted).fetchone()
            if not count:
                break
            yield count
