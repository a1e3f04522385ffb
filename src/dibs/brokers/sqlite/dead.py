"""The dead letters of a queue: seen, replayed, dropped. Done in small steps, so that others get their turns.

Costs by the letters that are looked at: the index is in their order and has their times, so a page behind some
letter, or of some hours, is found at once. No index has their tasks and reasons: those, and tags, are read
row by row.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from dibs.brokers.sqlite import rows
from dibs.brokers.sqlite.gate import merges, parking
from dibs.brokers.sqlite.space import deleting
from dibs.brokers.sqlite.store import Store
from dibs.brokers.tables import pruning, queries, tags
from dibs.model.selection import Selection
from dibs.outcome import Cause, DeadLetter, cause_of

#: Rows looked at per read, and changed per transaction.
BATCH = 1000
#: Beyond all times and places: the largest integer that SQLite has.
_END = 2**63 - 1

# Each of the next three queries returns a position, the job's id, whether task and reason match, and the headers.
_CANDIDATE = f"""
ended, seq, id, (:task IS NULL OR task IS :task) AND (:reason IS NULL OR reason IS :reason),
iif(:has_tags, {queries.HEADERS}, NULL)
"""
# Served by dibs_dead, in its order.
_RANGE = """
FROM dibs_jobs WHERE state = 3 AND queue = :queue AND (ended, seq) > (:ended, :seq) AND ended < :before
AND seq <= :last ORDER BY ended, seq LIMIT :limit
"""
_WINDOW = f"SELECT {_CANDIDATE} {_RANGE}"
_CAUSES = f"SELECT {_CANDIDATE}, task, ifnull(reason, ''), ifnull(death_error, '') {_RANGE}"
# Served by the index of the ids; the plus signs keep SQLite from going through all the dead instead.
_NAMED = f"""
SELECT {_CANDIDATE} FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(:ids)) AND +state = 3 AND +queue = :queue
      AND (+ended, seq) > (:ended, :seq) AND +ended < :before
"""  # noqa: S608 -- of constants
_PLACE = "SELECT ended, seq FROM dibs_jobs WHERE id = ? AND +queue = ? AND +state = 3"
_LAST = "SELECT ifnull(max(seq), 0) FROM dibs_jobs"
# Served by the primary key. The id tells whether it is still the same job: a free seq is given again.
_LETTER = f"SELECT {rows.columns(rows.JobRow)} FROM dibs_jobs WHERE seq = ? AND +id = ? AND +state = 3"  # noqa: S608
# The last run is stored in the job's row, which a replay resets.
_KEEP_RUN = """
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome, error)
SELECT id, attempt, started, ended, worker, 'dead', iif(private, NULL, ifnull(death_error, error))
FROM dibs_jobs WHERE seq = ? AND +id = ? AND +state = 3 AND started IS NOT NULL
"""
# Moves the row to the end of the line. It waits from now on, not since it was handed over.
_REPLAY = """
UPDATE dibs_jobs SET seq = (SELECT max(seq) + 1 FROM dibs_jobs), state = 0, expires = NULL, returns = 0,
       due = CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER),
       attempt = 1, crashes = 0, suspect = 0, unknown_since = NULL, started = NULL, ended = NULL, worker = NULL,
       error = NULL, reason = NULL, death_error = NULL
WHERE seq = ? AND +id = ? AND +state = 3
"""
_DROP = "DELETE FROM dibs_jobs WHERE seq = ? AND +id = ? AND +state = 3"

#: A row's `seq` and its job's id.
_Place = tuple[int, str]


class DeadLetters:
    """Those of one queue."""

    def __init__(
        self, store: Store, lend: Callable[[], AbstractContextManager[sqlite3.Connection]], queue: str, *, name: str
    ) -> None:
        """Look at nothing yet.

        Args:
            store: of the file.
            lend: gives a connection into the hands of one thread.
            queue: with the namespace.
            name: without it.
        """
        self._store = store
        self._lend = lend
        self._queue = queue
        self._name = name

    def each(self, selection: Selection, *, after: str | None) -> Generator[DeadLetter]:
        """Yield those that are meant, from behind `after`; from the oldest if that is not there any more."""
        start = (-1, -1)
        if after is not None:
            with self._lend() as connection, self._store.read():
                start = connection.execute(_PLACE, (after, self._queue)).fetchone() or start
        for places in self._places(selection, start):
            for place in places:
                with self._lend() as connection, self._store.read():
                    row = connection.execute(_LETTER, place).fetchone()
                if row is not None:  # else it was replayed or dropped just now
                    yield rows.to_letter(rows.JobRow(*row), self._name)

    def causes(self, selection: Selection) -> Generator[Cause]:
        """Yield the causes of the selected letters, oldest first."""
        if selection.ids is not None:
            yield from map(cause_of, self.each(selection, after=None))
            return
        for found in self._windows(_CAUSES, self._parameters(selection, (-1, -1))):
            for died, _, _, fits, headers, task, reason, error in found:
                if fits and tags.match(selection.tags, headers):
                    yield task, reason, error, queries.read_time(died)

    def replay(self, selection: Selection) -> int:
        """Put those that are meant to the end of the line; returns how many."""
        return self._change(_replay, selection)

    def drop(self, selection: Selection) -> int:
        """Delete those that are meant; returns how many."""
        return self._change(_drop, selection)

    def _change(self, change: Callable[[sqlite3.Connection, list[_Place]], int], selection: Selection) -> int:
        def write(connection: sqlite3.Connection, places: list[_Place], most: int) -> tuple[int, int]:
            with self._store.write(connection, size=most * 512):
                return change(connection, places[:most]), most

        count, most = 0, BATCH
        for places in self._places(selection, (-1, -1)):
            while places:
                with self._lend() as connection:
                    changed, most = deleting(connection, partial(write, connection, places), min(2 * most, BATCH))
                count += changed
                del places[:most]
        return count

    def _places(self, selection: Selection, start: tuple[int, int]) -> Iterator[list[_Place]]:
        """Yield where those lie that are meant, oldest first, in batches.

        Those that die meanwhile, again perhaps, are behind the last row that there is now, and not among them.
        """
        parameters = self._parameters(selection, start)
        ids = selection.ids
        for found in self._windows(_WINDOW, parameters) if ids is None else self._named(parameters, list(ids)):
            places = [
                (seq, job_id)
                for _, seq, job_id, fits, headers in found
                if fits and tags.match(selection.tags, headers)
            ]
            if places:
                yield places

    def _parameters(self, selection: Selection, start: tuple[int, int]) -> dict[str, object]:
        """Return the parameters of a query that begins after the position `start`."""
        ended, seq = max(start, (_bounded(selection.died_since, 0) - 1, _END))
        return {
            "queue": self._queue,
            "task": selection.task,
            "reason": selection.reason,
            "has_tags": bool(selection.tags),
            "before": _bounded(selection.died_before, _END),
            "ended": ended,
            "seq": seq,
        }

    def _windows(self, query: str, parameters: dict[str, object]) -> Iterator[list[Any]]:
        """Yield the rows of a query in batches, and hold no connection in between."""
        with self._lend() as connection, self._store.read():
            (last,) = connection.execute(_LAST).fetchone()
        window = parameters | {"last": last, "limit": BATCH}
        while True:
            with self._lend() as connection, self._store.read():
                found = connection.execute(query, window).fetchall()
            yield found
            if len(found) < BATCH:
                return
            window["ended"], window["seq"], *_ = found[-1]

    def _named(self, parameters: dict[str, object], ids: list[str]) -> Iterator[list[Any]]:
        """Yield the rows of these ids in batches, oldest first."""
        with self._lend() as connection, self._store.read():
            ids = list(set(merges.resolve(connection, ids).values()))
        found = []
        for first in range(0, len(ids), BATCH):
            part = json.dumps(ids[first : first + BATCH])
            with self._lend() as connection, self._store.read():
                found += connection.execute(_NAMED, parameters | {"ids": part}).fetchall()
        found.sort()
        yield from (found[first : first + BATCH] for first in range(0, len(found), BATCH))


def _replay(connection: sqlite3.Connection, places: list[_Place]) -> int:
    connection.executemany(_KEEP_RUN, places)
    ids = [job_id for seq, job_id in places if connection.execute(_REPLAY, (seq, job_id)).rowcount]
    pruning.forget_notes(connection, ids)
    parking.park(connection, ids)
    return len(ids)


def _drop(connection: sqlite3.Connection, places: list[_Place]) -> int:
    ids = [job_id for seq, job_id in places if connection.execute(_DROP, (seq, job_id)).rowcount]
    pruning.forget(connection, ids)
    return len(ids)


def _bounded(time: int | None, default: int) -> int:
    return default if time is None else max(0, min(time, _END))
