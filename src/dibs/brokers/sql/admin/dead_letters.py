"""Reads, replays and drops the dead letters of a queue, in batches, so that other writers are not blocked.

The index is ordered by the time of death, so a page after some letter, or of some hours, is found at once. Tasks,
reasons, tags and groups of errors have no index and are read row by row.
"""
# ruff: noqa: S608 -- built from constants

import json
from collections.abc import Callable, Collection, Generator, Iterator
from functools import partial
from typing import Any

from dibs.brokers.contract import ignore_batch
from dibs.brokers.sql import rows
from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.sql.failover import at_most_once, repeatable
from dibs.brokers.sql.flows.canceller import complete_cancels
from dibs.brokers.sql.gate import merges
from dibs.brokers.sql.job_table import Place
from dibs.brokers.sql.transitions import Transaction, transaction
from dibs.brokers.tables import queries, tags
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import read_time
from dibs.brokers.tables.states import DEAD
from dibs.errors import UsageError
from dibs.ledger.job_info import BODY_BYTES
from dibs.model.message import now_ms
from dibs.model.selection import Selection, is_in_group
from dibs.outcome import Cause, DeadLetter, cause_of

#: The rows per read, and per write transaction.
BATCH = 1000
#: The letters per read. One with a large body is read alone, so that memory is bounded.
_LETTERS_AT_ONCE = 50
#: The largest stored integer, which is beyond every time and `seq`.
_END = 2**63 - 1

# Each of the next three queries returns a position, the job's id, whether task, reason and age match, the headers,
# and the task, reason and error if the group must be computed.
_CANDIDATE = f"""
ended, seq, id,
(CAST(:task AS TEXT) IS NULL OR task = :task) AND (CAST(:reason AS TEXT) IS NULL OR reason = :reason)
AND (ended <= :began OR coalesce(enqueued, ended) NOT BETWEEN :began + 1 AND :now),
CASE WHEN :tags > 0 THEN headers END,
task, coalesce(reason, ''), CASE WHEN CAST(:error AS TEXT) IS NOT NULL THEN {queries.LETTER_ERROR} END
"""
# Served by dibs_dead, in its order.
RANGE = f"""
FROM dibs_jobs WHERE state = {DEAD} AND queue = :queue AND (ended, seq) > (:ended, :seq) AND ended < :before
AND +seq <= :last AND (CAST(:error AS TEXT) IS NULL OR coalesce(error_group, :error) = :error)
ORDER BY ended, seq LIMIT :limit
"""
WINDOW = f"SELECT {_CANDIDATE} {RANGE}"
CAUSES = f"SELECT {_CANDIDATE}, {queries.LETTER_ERROR} {RANGE}"
# Served by the index of the ids; the expressions rule out a scan of all dead letters.
NAMED = f"""
SELECT {_CANDIDATE} FROM dibs_jobs
WHERE id IN (SELECT value FROM json_each(:ids)) AND +state = {DEAD} AND queue || '' = :queue
      AND (+ended, seq) > (:ended, :seq) AND +ended < :before
"""
_PLACE = f"SELECT ended, seq FROM dibs_jobs WHERE id = ? AND queue || '' = ? AND +state = {DEAD}"
LAST_SEQ = "SELECT coalesce((SELECT seq FROM dibs_jobs ORDER BY seq DESC LIMIT 1), 0)"
# Served by the primary key. The id tells whether it is still the same job: a free seq is used again.
_LETTER = f"SELECT {rows.columns(rows.JobRow)} FROM dibs_jobs WHERE seq = ? AND id || '' = ? AND +state = {DEAD}"
SMALL_LETTERS = f"""
SELECT seq, {rows.columns(rows.JobRow)} FROM dibs_jobs
WHERE seq IN (SELECT value FROM json_each(?)) AND +state = {DEAD} AND {queries.BODY_SIZE} <= {BODY_BYTES}
"""


@at_most_once
def write_batch[T](engine: Engine, write: Callable[[Session, int], T], most: int) -> T:
    """Run one transaction that changes at most `most` jobs. See `Session.deleting`."""
    with engine.session() as session:
        return session.deleting(partial(write, session), most)


class DeadLetters:
    """The dead letters of one queue. `prefix` is the namespace with its dot, or ""."""

    def __init__(self, engine: Engine, queue: str, *, prefix: str) -> None:
        self._engine = engine
        self._prefix = prefix
        self._name = queue
        self._queue = prefix + queue

    def each(self, selection: Selection, *, after: str | None) -> Generator[DeadLetter]:
        """Yield the selected letters after the one with the id `after`, or from the oldest if that one is gone."""
        start = (-1, -1)
        if after is not None:
            start = self._fetch_one(_PLACE, (after, self._queue)) or start
        for places in self._places(selection, start):
            for first in range(0, len(places), _LETTERS_AT_ONCE):
                yield from self._letters(places[first : first + _LETTERS_AT_ONCE])

    def causes(self, selection: Selection) -> Generator[Cause]:
        """Yield the causes of the selected letters, oldest first."""
        if selection.ids is not None:
            yield from map(cause_of, self.each(selection, after=None))
            return
        for found in self._windows(CAUSES, self._parameters(selection, (-1, -1))):
            for died, _, _, fits, headers, task, reason, _, error in found:
                if fits and _fits(selection, headers, task, reason, error):
                    yield task, reason, error, read_time(died)

    def replay(self, selection: Selection, starts: Iterator[int] | None, forgets: Collection[str]) -> int:
        """Put the selected letters at the end of the queue, and return their number. See `Broker.replay`."""
        count = self._change(
            lambda changing, places: changing.replay(self._queue, places, starts, forgets), selection
        )
        if selection.ids and not count:
            endings = self._read(partial(queries.endings, ids=selection.ids, prefix=self._prefix))
            for job_id, ending in endings.items():
                if ending.reason == "dependency":
                    raise UsageError(f"Job {job_id} is not a dead letter: it waits for one. {ending.error}")
        return count

    def drop(self, selection: Selection, on_batch: Callable[[int], None]) -> int:
        """Delete the selected letters, and return their number. See `Broker.drop`."""
        if count := self._change(Transaction.drop, selection, on_batch):
            with self._engine.session() as session:
                session.erase_deleted()
        return count

    def _letters(self, places: list[Place]) -> Iterator[DeadLetter]:
        """Yield the letters at these places, except those that were replayed or dropped meanwhile."""
        found = self._fetch_all(SMALL_LETTERS, (json.dumps([seq for seq, _ in places]),))
        small = {(seq, row[0]): row for seq, *row in found}
        for place in places:
            if (row := small.get(place)) is None:
                row = self._fetch_one(_LETTER, place)
            if row is not None:
                yield rows.to_letter(rows.JobRow(*row), self._name)

    def _change(
        self,
        change: Callable[[Transaction, list[Place]], int],
        selection: Selection,
        on_batch: Callable[[int], None] = ignore_batch,
    ) -> int:
        backlogs: set[str] = set()

        def write(places: list[Place], session: Session, most: int) -> tuple[int, int]:
            with transaction(session, self._prefix, size=most * 512) as changing:
                changed = change(changing, places[:most])
            backlogs.update(changing.changes.cancel_backlogs)
            return changed, most

        count, most = 0, BATCH
        for places in self._places(selection, (-1, -1)):
            while places:
                changed, most = write_batch(self._engine, partial(write, places), min(2 * most, BATCH))
                count += changed
                del places[:most]
                on_batch(changed)
        complete_cancels(self._engine, backlogs)
        return count

    @repeatable
    def _read[T](self, query: Callable[[Connection], T]) -> T:
        with self._engine.session() as session, session.read():
            return query(session.connection)

    def _fetch_one(self, query: str, parameters: Any = ()) -> Any:
        return self._read(lambda connection: connection.execute(query, parameters).fetchone())

    def _fetch_all(self, query: str, parameters: Any) -> list[Any]:
        return self._read(lambda connection: connection.execute(query, parameters).fetchall())

    def _places(self, selection: Selection, start: tuple[int, int]) -> Iterator[list[Place]]:
        """Yield the places of the selected letters in batches, oldest first.

        A replayed job that dies again meanwhile comes after the present last row, and is left out.
        """
        parameters = self._parameters(selection, start)
        ids = selection.ids
        for found in self._windows(WINDOW, parameters) if ids is None else self._named(parameters, list(ids)):
            places = [
                (seq, job_id)
                for _, seq, job_id, fits, headers, task, reason, error in found
                if fits and _fits(selection, headers, task, reason, error)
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
            "error": selection.error,
            "tags": len(selection.tags),
            "before": _bounded(selection.died_before, _END),
            "began": self._stored(now_ms() if selection.began is None else selection.began),
            "now": 0 if selection.began is None else self._engine.now(),
            "ended": ended,
            "seq": seq,
        }

    def _stored(self, time: int) -> int:
        """Return a time of this machine as the database's clock has it."""
        age = now_ms() - time
        return self._engine.now() - age

    def _windows(self, query: str, parameters: dict[str, object]) -> Iterator[list[Any]]:
        """Yield the rows of a query in batches, and hold no connection in between."""
        (last,) = self._fetch_one(LAST_SEQ)
        window = parameters | {"last": last, "limit": BATCH}
        while True:
            found = self._fetch_all(query, window)
            yield found
            if len(found) < BATCH:
                return
            window["ended"], window["seq"], *_ = found[-1]

    def _named(self, parameters: dict[str, object], ids: list[str]) -> Iterator[list[Any]]:
        """Yield the rows of these ids in batches, oldest first."""
        ids = list(set(self._read(partial(merges.resolve, ids=ids)).values()))
        found = []
        for first in range(0, len(ids), BATCH):
            part = json.dumps(ids[first : first + BATCH])
            found += self._fetch_all(NAMED, parameters | {"ids": part})
        found.sort()
        yield from (found[first : first + BATCH] for first in range(0, len(found), BATCH))


def _fits(selection: Selection, headers: str | None, task: str | None, reason: str, error: str | None) -> bool:
    """Check the conditions that a query cannot."""
    group = selection.error
    return tags.match(selection.tags, headers) and (group is None or is_in_group(group, task, reason, error))


def _bounded(time: int | None, default: int) -> int:
    return default if time is None else max(0, min(time, _END))
