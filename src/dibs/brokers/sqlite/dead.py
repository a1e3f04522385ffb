"""The dead letters of a queue: seen, replayed, dropped. Done in small steps, so that others get their turns.

Costs by the letters that are looked at: the index is in their order and has their times, so a page behind some
letter, or of some hours, is found at once. No index has their tasks and reasons: those are read row by row.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager
from typing import Any

from dibs.brokers.sqlite import rows
from dibs.brokers.sqlite.store import Store
from dibs.ledger import forgetting, tables
from dibs.model.selection import Selection
from dibs.outcome import Cause, DeadLetter, cause_of

#: Rows looked at per read, and changed per transaction.
BATCH = 1000
#: Beyond all times and places: the largest integer that SQLite has.
_END = 2**63 - 1

# Served by dibs_dead, in its order; task and reason are read from the rows. All have the same first parameters.
_WINDOW = """
SELECT ended, seq, id, (?2 IS NULL OR task IS ?2) AND (?3 IS NULL OR reason IS ?3)
FROM dibs_jobs
WHERE state = 3 AND queue = ?1 AND (ended, seq) > (?5, ?6) AND ended < ?4 AND seq <= ?7 ORDER BY ended, seq LIMIT ?8
"""
_CAUSES = """
SELECT ended, seq, task, ifnull(reason, ''), ifnull(death_error, ''),
       (?2 IS NULL OR task IS ?2) AND (?3 IS NULL OR reason IS ?3)
FROM dibs_jobs
WHERE state = 3 AND queue = ?1 AND (ended, seq) > (?5, ?6) AND ended < ?4 AND seq <= ?7 ORDER BY ended, seq LIMIT ?8
"""
# Served by the index of the ids; the plus signs keep SQLite from going through all the dead instead.
_NAMED = """
SELECT ended, seq, id, (?2 IS NULL OR task IS ?2) AND (?3 IS NULL OR reason IS ?3)
FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(?7)) AND +state = 3 AND +queue = ?1
      AND (+ended, seq) > (?5, ?6) AND +ended < ?4
"""
_PLACE = "SELECT ended, seq FROM dibs_jobs WHERE id = ? AND +queue = ? AND +state = 3"
_LAST = "SELECT ifnull(max(seq), 0) FROM dibs_jobs"
# Served by the primary key. The id tells whether it is still the same job: a free seq is given again.
_LETTER = f"""
SELECT id, priority, due, expires, attempt, crashes, suspect, enqueued, unknown_since, keep, private, task,
       content_type, headers, properties, error, {tables.BODY}, reason, death_error, ended, worker
FROM dibs_jobs WHERE seq = ? AND +id = ? AND +state = 3
"""  # noqa: S608 -- of constants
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
                    yield rows.to_letter(row, self._name)

    def causes(self, selection: Selection) -> Generator[Cause]:
        """Yield the causes of the selected letters, oldest first."""
        if selection.ids is not None:
            yield from map(cause_of, self.each(selection, after=None))
            return
        for found in self._windows(_CAUSES, *self._bounds(selection, (-1, -1))):
            for died, _, task, reason, error, fits in found:
                if fits:
                    yield task, reason, error, tables.read_time(died)

    def replay(self, selection: Selection) -> int:
        """Put those that are meant to the end of the line; returns how many."""
        return self._change(_replay, selection)

    def drop(self, selection: Selection) -> int:
        """Delete those that are meant; returns how many."""
        return self._change(_drop, selection)

    def _change(self, change: Callable[[sqlite3.Connection, list[_Place]], int], selection: Selection) -> int:
        count = 0
        for places in self._places(selection, (-1, -1)):
            with self._lend() as connection, self._store.write(connection, size=BATCH * 512):
                count += change(connection, places)
        return count

    def _places(self, selection: Selection, start: tuple[int, int]) -> Iterator[list[_Place]]:
        """Yield where those lie that are meant, oldest first, in batches.

        Those that die meanwhile, again perhaps, are behind the last row that there is now, and not among them.
        """
        fixed, start = self._bounds(selection, start)
        if selection.ids is not None:
            named = self._named(fixed, start, list(selection.ids))
            yield from (named[first : first + BATCH] for first in range(0, len(named), BATCH))
            return
        for found in self._windows(_WINDOW, fixed, start):
            if places := [(seq, job_id) for _, seq, job_id, fits in found if fits]:
                yield places

    def _bounds(self, selection: Selection, start: tuple[int, int]) -> tuple[tuple[object, ...], tuple[int, int]]:
        """Return the first parameters of each query, and the position after which it starts."""
        fixed = (self._queue, selection.task, selection.reason, _bounded(selection.died_before, _END))
        return fixed, max(start, (_bounded(selection.died_since, 0) - 1, _END))

    def _windows(self, query: str, fixed: tuple[object, ...], start: tuple[int, int]) -> Iterator[list[Any]]:
        """Yield the rows of a query in batches, and hold no connection in between."""
        with self._lend() as connection, self._store.read():
            (last,) = connection.execute(_LAST).fetchone()
        while True:
            with self._lend() as connection, self._store.read():
                found = connection.execute(query, (*fixed, *start, last, BATCH)).fetchall()
            yield found
            if len(found) < BATCH:
                return
            start = found[-1][:2]

    def _named(self, fixed: tuple[object, ...], start: tuple[int, int], ids: list[str]) -> list[_Place]:
        found: list[tuple[int, int, str, int]] = []
        for first in range(0, len(ids), BATCH):
            part = json.dumps(ids[first : first + BATCH])
            with self._lend() as connection, self._store.read():
                found += connection.execute(_NAMED, (*fixed, *start, part)).fetchall()
        return [(seq, job_id) for _, seq, job_id, fits in sorted(found) if fits]


def _replay(connection: sqlite3.Connection, places: list[_Place]) -> int:
    connection.executemany(_KEEP_RUN, places)
    ids = [place[1] for place in places if connection.execute(_REPLAY, place).rowcount]
    forgetting.forget_notes(connection, ids)
    return len(ids)


def _drop(connection: sqlite3.Connection, places: list[_Place]) -> int:
    ids = [place[1] for place in places if connection.execute(_DROP, place).rowcount]
    forgetting.forget(connection, ids)
    return len(ids)


def _bounded(time: int | None, default: int) -> int:
    return default if time is None else max(0, min(time, _END))
