"""How many jobs wait, for the statistics: counted once a minute and queue, on a thread of its own.

A million take a tenth of a second. Nobody is to wait for that: not the jobs, and not whoever writes meanwhile. So it
is done bit by bit, with pauses.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Collection, Iterator
from contextlib import suppress

from dibs.brokers.sqlite.store import Store
from dibs.brokers.tables import history
from dibs.brokers.tables.history import Begun
from dibs.errors import BrokerError

#: Seconds that it waits for other writers: whoever closes the consumer waits for it.
_TIMEOUT = 0.5
#: Seconds between two looks, each of which takes one or two milliseconds.
_PAUSE = 0.02
#: So many jobs are counted with one look.
_SLICE = 10_000
#: Beyond all priorities and places, as SQLite's integers go.
_MOST, _LEAST = 2**63 - 1, -(2**63)

# Both are served by dibs_ready, the other one by dibs_delayed.
_NEXT_PRIORITY = "SELECT max(priority) FROM dibs_jobs WHERE state = 0 AND queue = :queue AND priority < :priority"
_COUNT_SLICE = """
SELECT count(*), max(seq) FROM (
    SELECT seq FROM dibs_jobs WHERE state = 0 AND queue = :queue AND priority = :priority AND seq > :seq
    ORDER BY seq LIMIT :limit)
"""
_COUNT_DELAYED = "SELECT count(*) FROM dibs_jobs WHERE state = 1 AND queue = :queue"


class Depths:
    """The counting of one consumer, which calls from one thread."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._thread: threading.Thread | None = None
        self._is_closing = threading.Event()

    def count(self, begun: Collection[Begun]) -> None:
        """Have these counted, unless that is still being done: whoever asks tells of them again until it is."""
        if self._thread is None or not self._thread.is_alive():
            thread = threading.Thread(target=self._count, args=(begun,), name="dibs-depths", daemon=True)
            with suppress(RuntimeError):  # no thread is to be had: a gap in a chart
                thread.start()
                self._thread = thread

    def close(self) -> None:
        """Give up what is being counted."""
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
                        history.set_depths(connection, depths)
            finally:
                self._store.disconnect(connection)
        except BrokerError:
            return  # a gap in a chart; what is wrong with the file its owner hears with his next call

    def _neglected(self, connection: sqlite3.Connection, begun: Collection[Begun]) -> dict[Begun, int]:
        """Count the jobs of the queues in which nothing ends: there they pile up."""
        minute = max(each.minute for each in begun)
        others = {Begun(minute, queue) for queue in history.uncounted(connection, minute)}.difference(begun)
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
    """Yield how many jobs wait in a queue, first those that are delayed, then of the others some at a time."""
    yield connection.execute(_COUNT_DELAYED, {"queue": queue}).fetchone()[0]
    wanted = {"queue": queue, "priority": _MOST, "seq": _LEAST, "limit": _SLICE}
    while (priority := connection.execute(_NEXT_PRIORITY, wanted).fetchone()[0]) is not None:
        wanted |= {"priority": priority, "seq": _LEAST}
        while True:
            count, wanted["seq"] = connection.execute(_COUNT_SLICE, wanted).fetchone()
            if not count:
                break
            yield count
