"""Ready to running, and what came of it: the statements that a consumer's transactions are made of.

Each is fenced by its receipt, so who lost a job can't touch what its next holder does. Nothing here begins or
ends a transaction: a settle and the next claim may share one.
"""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Sequence
from itertools import groupby, starmap
from operator import attrgetter
from typing import Any, NamedTuple, assert_never

import msgspec

from dibs.brokers.sqlite import cancels, rows
from dibs.brokers.sqlite.gate import parking
from dibs.brokers.tables import history, pruning
from dibs.brokers.tables.queries import DUE
from dibs.brokers.tables.schema import SCHEMA_VERSION, insert_into
from dibs.ledger.job_info import BODY_BYTES, PRIVATE_NOTE, Note, body_note
from dibs.ledger.tally import MinuteSums
from dibs.model.keys import KEYS
from dibs.model.message import Delivery, Message, now_ms
from dibs.outcome import Cancelled, Dead, Done, Outcome, Released, RetryIn, Run


class _Claimed(rows.MessageRow):
    """The columns of a delivery."""

    seq: int
    returns: int


class _Finished(msgspec.Struct, gc=False):
    """The parameters of `_FINISH`."""

    started: int | None
    ended: int
    worker: str
    note: str | None
    result: bytes | None
    seq: int
    receipt: int


_all_but_seq = attrgetter(*(name for name in _Finished.__struct_fields__ if name != "seq"))

# Served by dibs_ready, dibs_delayed and the primary key of the queues, a look into each per queue.
_PEEK = """
SELECT value, EXISTS (SELECT 1 FROM dibs_jobs WHERE state = 0 AND queue = value),
       (SELECT min(due) FROM dibs_jobs WHERE state = 1 AND queue = value),
       EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = value)
FROM json_each(?) WHERE NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = value AND paused = 1)
"""
# Served by dibs_delayed, the longest due first.
_PROMOTE = """
UPDATE dibs_jobs SET state = 0 WHERE seq IN (
    SELECT seq FROM dibs_jobs WHERE state = 1 AND queue = ? AND due <= ? ORDER BY due LIMIT ?)
"""
_COLUMNS = rows.columns(_Claimed)
# Served by dibs_ready, in its order. Looks once more whether the queue is paused: no look before the transaction can
# tell.
_READY = f"""
SELECT {_COLUMNS} FROM dibs_jobs
WHERE state = 0 AND queue = ?1 AND NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?1 AND paused = 1)
ORDER BY priority DESC, seq LIMIT ?2
"""  # noqa: S608 -- of constants
# Served by the primary key.
_HOLD = "UPDATE dibs_jobs SET state = 2, receipt = ?, started = ? WHERE seq IN (SELECT value FROM json_each(?))"
_HOLD_PARKED = f"""
UPDATE dibs_jobs SET state = 2, receipt = ?, started = ?, queue = ?, due = {DUE}
WHERE seq IN (SELECT value FROM json_each(?)) RETURNING {_COLUMNS}
"""  # noqa: S608
#: `_READY` and `_HOLD` in one, which is faster for one job and slower for a hundred. It takes no job with keys, and
#: nothing if the schema has changed or a job is due that may go first. Newer SQLite would turn an EXISTS for the
#: version into a join, and then sort all ready jobs.
CLAIM_ALONE = f"""
UPDATE dibs_jobs SET state = 2, receipt = ?1, started = ?4 WHERE seq IN (
    SELECT seq FROM dibs_jobs WHERE state = 0 AND queue = ?2
        AND NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?2 AND paused = 1)
        AND (SELECT version FROM dibs_meta) = {SCHEMA_VERSION}
        AND NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE state = 1 AND queue = ?2 AND due <= ?4)
        AND NOT EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = ?2 AND line >= '')
    ORDER BY priority DESC, seq LIMIT ?3)
AND (headers ISNULL OR NOT instr(headers, '{KEYS}'))
RETURNING {_COLUMNS}
"""  # noqa: S608

# Served by the primary key.
_HELD = "SELECT 1 FROM dibs_jobs WHERE seq = ? AND receipt = ?"
_REMOVE = "DELETE FROM dibs_jobs WHERE seq = ? AND receipt = ?"
_RELEASE = "UPDATE dibs_jobs SET state = 0, receipt = NULL, started = NULL WHERE seq = ? AND receipt = ?"
_DONE = """
UPDATE dibs_jobs SET state = 4, receipt = NULL, started = ifnull(?, started), ended = ?, worker = ?, note = ?,
       result = ?
"""
_FINISH = _DONE + "WHERE seq = ? AND receipt = ?"
#: The same for jobs of which only the place differs, and how many there must be for it to be faster.
_FINISH_ALIKE = _DONE + "WHERE receipt = ? AND seq IN (SELECT value FROM json_each(?))"  # noqa: S608
_ALIKE = 4
_CANCEL = """
UPDATE dibs_jobs SET state = 5, receipt = NULL, started = ?, ended = ?, worker = ?, note = ?
WHERE seq = ? AND receipt = ?
"""
_BURY = """
UPDATE dibs_jobs SET state = 3, receipt = NULL, started = ?, ended = ?, worker = ?, reason = ?, death_error = ?,
       crashes = ifnull(?, crashes)
WHERE seq = ? AND receipt = ?
"""
# What is not kept is taken out before the outcome is recorded: SQLite writes a row anew as a whole with each change.
_EMPTY = """
UPDATE dibs_jobs SET body = x'', error = iif(private, NULL, error), headers = iif(private, NULL, headers),
       properties = nullif(rtrim(properties), '{}')
WHERE seq = ? AND receipt = ?
"""
_DROP_BODY = "DELETE FROM dibs_bodies WHERE job = ?"
_ADD_RUN = insert_into("dibs_runs", ("job", "attempt", "started", "ended", "worker", "outcome", "error"))
_ADD_INTERRUPTED = """
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome)
SELECT id, attempt, ?, ?, ?, 'interrupted' FROM dibs_jobs WHERE seq = ? AND receipt = ?
"""
# A job that stays with its worker starts again. If that run is lost, it must not overlap the interrupted one.
_RESTART = "UPDATE dibs_jobs SET started = ? WHERE seq = ? AND receipt = ?"
_LOG = """
INSERT INTO dibs_notes (job, log) VALUES (?, ?) ON CONFLICT (job) DO UPDATE SET log = excluded.log
"""
_NOTE = """
INSERT INTO dibs_notes (job, progress, log)
SELECT ?, ?, ? WHERE EXISTS (SELECT 1 FROM dibs_jobs WHERE seq = ? AND receipt = ?)
ON CONFLICT (job) DO UPDATE SET progress = ifnull(excluded.progress, progress), log = ifnull(excluded.log, log)
"""

#: What a delivery is settled by: its place and the proof of this hold.
Receipt = tuple[int, int]
Settled = Sequence[tuple[Delivery, Outcome]]


class Recorded(NamedTuple):
    """What a settle came to."""

    #: Deliveries that are not held any more, for which nothing was changed.
    lost: list[Delivery]
    #: Minutes whose waiting jobs are to be counted.
    begun: list[history.Begun]
    #: A private job was done or cancelled.
    has_private: bool


class QueueHead(NamedTuple):
    """What is to be had from one queue."""

    queue: str
    has_ready: int
    #: When the first delayed job is due, in ms since 1970.
    due: int | None
    has_parked: int


def peek(connection: sqlite3.Connection, queues_json: str) -> list[QueueHead]:
    """Look into these queues, without a write transaction."""
    return [QueueHead(*row) for row in connection.execute(_PEEK, (queues_json,))]


def promote(connection: sqlite3.Connection, queue: str, now: int, *, limit: int) -> None:
    """Make ready at most `limit` jobs that are due."""
    connection.execute(_PROMOTE, (queue, now, limit))


def claim(connection: sqlite3.Connection, queue: str, *, name: str, receipt: int, limit: int) -> list[Delivery]:
    """Take at most `limit` jobs, in order. `name` is the queue's without the namespace."""
    deliveries = to_deliveries(_read_ready(connection, queue, limit), name=name, receipt=receipt)
    if deliveries:
        seqs = [seq for seq, _ in map(attrgetter("receipt"), deliveries)]
        connection.execute(_HOLD, (receipt, now_ms(), msgspec.json.encode(seqs).decode()))
    return deliveries


def hold_parked(
    connection: sqlite3.Connection, seqs: Sequence[int], *, queue: str, name: str, receipt: int, now: int
) -> list[Delivery]:
    """Take the parked jobs that the gate chose for this queue at `now`."""
    returned = connection.execute(_HOLD_PARKED, (receipt, now, queue, msgspec.json.encode(seqs).decode())).fetchall()
    return to_deliveries(returned, name=name, receipt=receipt)


def park_strays(connection: sqlite3.Connection, taken: list[Delivery]) -> list[Delivery]:
    """Park the claimed jobs with keys, which an older version made ready. Return the others."""
    if not (ids := parking.gated_ids([each.message for each in taken if each.message.headers])):
        return taken
    connection.executemany(_RELEASE, [each.receipt for each in taken if each.message.id in ids])
    parking.park(connection, ids)
    return [each for each in taken if each.message.id not in ids]


def _read_ready(connection: sqlite3.Connection, queue: str, limit: int) -> list[Any]:
    """Read what may be claimed. Only for text that is no UTF-8 a function is called for each text."""
    lenient, connection.text_factory = connection.text_factory, str
    try:
        return connection.execute(_READY, (queue, limit)).fetchall()
    except sqlite3.OperationalError as error:
        if hasattr(error, "sqlite_errorcode"):  # SQLite's own, not that of the reading
            raise
    finally:
        connection.text_factory = lenient
    return connection.execute(_READY, (queue, limit)).fetchall()


def to_deliveries(returned: list[Any], *, name: str, receipt: int) -> list[Delivery]:
    """Return what a claim returned, in order. `name` is the queue's without the namespace."""
    # RETURNING promises no order: sort by priority, and where that is the same by place.
    taken = sorted(starmap(_Claimed, returned), key=attrgetter("seq"))
    taken.sort(key=attrgetter("priority"), reverse=True)
    return [
        Delivery(message=message, receipt=(row.seq, receipt), returns=row.returns)
        for message, row in zip(rows.to_messages(taken, name), taken, strict=True)
    ]


def settle(connection: sqlite3.Connection, outcomes: Settled, *, prefix: str, worker: str) -> Recorded:
    """Record outcomes. What would come again but is to be cancelled is cancelled."""
    connection.execute("SAVEPOINT settle")
    lost: list[Delivery] = []
    records = _Records(outcomes, prefix=prefix, worker=worker)
    if not records.write(connection):
        connection.execute("ROLLBACK TO settle")
        held, lost = _split_lost(connection, outcomes)
        records = _Records(held, prefix=prefix, worker=worker)
        records.write(connection)
    connection.execute("RELEASE settle")
    return Recorded(lost, records.begun, records.has_private)


def note(connection: sqlite3.Connection, notes: Sequence[tuple[Delivery, Note]], *, worker: str) -> None:
    """Keep what these jobs say of themselves, as far as they are held."""
    connection.executemany(
        _NOTE,
        [
            (
                each.message.id,
                None if said.progress is None else msgspec.json.encode(said.progress).decode(),
                None if said.log is None else _encode_log(said.log),
                *each.receipt,
            )
            for each, said in notes
            if said.progress is not None or said.log is not None
        ],
    )
    for each, said in notes:
        if (run := said.interrupted) is not None:
            connection.execute(_ADD_INTERRUPTED, (run.started, run.ended, worker, *each.receipt))
            connection.execute(_RESTART, (run.ended, *each.receipt))


class _Records:
    """Outcomes of one batch, as parameters of the statements that record them."""

    def __init__(self, outcomes: Settled, *, prefix: str, worker: str) -> None:
        self._prefix = prefix
        self._worker = worker
        self._now = now_ms()
        self._count = len(outcomes)
        self._ids = [delivery.message.id for delivery, _ in outcomes]
        self._removed: list[Receipt] = []
        self._forgotten: list[str] = []
        self._finished: list[_Finished] = []
        self._cancelled: list[tuple[Any, ...]] = []
        self._buried: list[tuple[Any, ...]] = []
        self._released: list[Receipt] = []
        self._again: list[rows.JobRow] = []
        self._runs: list[tuple[Any, ...]] = []
        #: Those whose body is not kept, and with it the error of a private one.
        self._emptied: list[Delivery] = []
        #: The messages of `_again`, and those among them whose tags are not indexed yet.
        self._requeued: list[Message] = []
        self._retagged: list[Message] = []
        #: The jobs that wait again, of which those with keys must be parked.
        self._returning: list[Message] = []
        self._logs: list[tuple[str, str]] = []
        #: Ids of finished jobs with a large body that is not private.
        self._large: list[tuple[str]] = []
        self.has_private = False
        self._tally = MinuteSums()
        self.begun: list[history.Begun] = []
        self._tally.add_all(outcomes, prefix=prefix, now=self._now)
        finish = self._finished.append
        for delivery, outcome in outcomes:
            # Nearly all are like this.
            if isinstance(outcome, Done) and (run := outcome.run) is not None and not run.log:
                message = delivery.message
                if message.keep > 0 and not message.is_private and len(message.body) <= BODY_BYTES:
                    finish(_Finished(run.started, run.ended, worker, outcome.note, outcome.result, *delivery.receipt))
                    continue
            self._add(delivery, outcome)

    def write(self, connection: sqlite3.Connection) -> bool:
        """Record them; tell whether each found its delivery. If not, the caller rolls back."""
        if self._large:
            _drop_unerased(connection, self._large)
        if self._emptied:
            connection.executemany(_EMPTY, [delivery.receipt for delivery in self._emptied])
            connection.executemany(_DROP_BODY, [(delivery.message.id,) for delivery in self._emptied])
        found = _finish(connection, self._finished) if self._finished else 0
        for statement, values in (
            (_REMOVE, self._removed),
            (_CANCEL, self._cancelled),
            (_BURY, self._buried),
            (_RELEASE, self._released),
        ):
            if values:
                found += connection.executemany(statement, values).rowcount
        if found < self._count:
            return False
        if self._again:
            rows.insert(connection, self._again)
            rows.store_bodies(connection, self._requeued)
            rows.store_tags(connection, self._retagged)
        if self._returning:
            parking.park(connection, parking.gated_ids(self._returning))
        self.begun = history.add(connection, self._tally)
        if self._runs:
            connection.executemany(_ADD_RUN, self._runs)
        if self._logs:
            connection.executemany(_LOG, self._logs)
        if self._forgotten:
            pruning.forget(connection, self._forgotten)
        if not cancels.asked(connection).isdisjoint(self._ids):
            cancels.carry_out(connection)
        return True

    def _add(self, delivery: Delivery, outcome: Outcome) -> None:
        match outcome:
            case Done(result, note, run):
                if rows.is_apart(delivery.message):
                    self._large.append((delivery.message.id,))
                if self._is_kept(delivery, run):
                    message = delivery.message
                    if message.is_private:
                        result, note = None, PRIVATE_NOTE
                    elif len(message.body) > BODY_BYTES:
                        note = note or body_note(len(message.body))
                        self._emptied.append(delivery)
                    self._finished.append(_Finished(*self._times(run), note, result, *delivery.receipt))
            case Cancelled(run):
                if self._is_kept(delivery, run):
                    why = PRIVATE_NOTE if delivery.message.is_private else None
                    self._cancelled.append((*self._times(run), why, *delivery.receipt))
            case Dead(reason, error, crashes, run, follow_ups):
                self._again += [rows.to_row(message, self._prefix) for message in follow_ups]
                self._requeued += follow_ups
                self._keep_log(delivery, run)
                self._buried.append((*self._times(run), reason, error, crashes, *delivery.receipt))
            case RetryIn(delay, message, run):
                self._keep_log(delivery, run)
                self._retry(delivery, delay, message, run)
                self._returning.append(message)
            case Released():
                self._released.append(delivery.receipt)
                self._returning.append(delivery.message)
            case _:
                assert_never(outcome)

    def _is_kept(self, delivery: Delivery, run: Run | None) -> bool:
        """Tell whether a job that is over is remembered, and see to what is not kept of it."""
        message = delivery.message
        self.has_private |= message.is_private
        if message.keep <= 0:
            self._removed.append(delivery.receipt)
            self._forgotten.append(message.id)
            return False
        if message.is_private:
            self._emptied.append(delivery)
        if run is not None and run.log:
            self._keep_log(delivery, run)
        return True

    def _retry(self, delivery: Delivery, delay: float, message: Message, run: Run | None) -> None:
        self._removed.append(delivery.receipt)
        row = rows.to_row(message, self._prefix)
        row.due = self._now + math.ceil(delay * 1000) if delay > 0 else message.due
        row.state = rows.DELAYED if delay > 0 else rows.READY
        self._again.append(row)
        self._requeued.append(message)
        if message.headers and message.tags != delivery.message.tags:
            self._retagged.append(message)
        if run is None:
            return
        row.started, row.worker = run.started, self._worker
        error = None if message.is_private else message.error
        self._runs.append(
            (message.id, delivery.message.attempt, run.started, run.ended, self._worker, "retry", error)
        )

    def _keep_log(self, delivery: Delivery, run: Run | None) -> None:
        if run is not None and run.log:
            self._logs.append((delivery.message.id, _encode_log(run.log)))

    def _times(self, run: Run | None) -> tuple[int | None, int, str]:
        """Return when it began, if anything ran, when it ended, and whose it was."""
        return (None, self._now, self._worker) if run is None else (run.started, run.ended, self._worker)


def _drop_unerased(connection: sqlite3.Connection, ids: list[tuple[str]]) -> None:
    """Delete large bodies without overwriting their pages, which would triple the cost of such a job."""
    try:
        connection.execute("PRAGMA secure_delete = FAST")
        connection.executemany(_DROP_BODY, ids)
    finally:
        connection.execute("PRAGMA secure_delete = ON")


def _encode_log(lines: Sequence[str]) -> str:
    return msgspec.json.encode(list(lines)).decode()


def _split_lost(connection: sqlite3.Connection, outcomes: Settled) -> tuple[Settled, list[Delivery]]:
    """Part the outcomes whose delivery is held from the deliveries that are lost. The first of two for one wins."""
    held, lost, seen = [], [], set()
    for delivery, outcome in outcomes:
        if delivery.receipt in seen or connection.execute(_HELD, delivery.receipt).fetchone() is None:
            lost.append(delivery)
        else:
            held.append((delivery, outcome))
            seen.add(delivery.receipt)
    return held, lost


def _finish(connection: sqlite3.Connection, finished: list[_Finished]) -> int:
    """Record jobs that are done; return how many were held.

    So many as make the work here count take less than a ms each: most of them begin and end at the same one, and
    return the same. Recording those together takes a third of the time.
    """
    found = 0
    single: list[_Finished] = []
    for values, group in groupby(finished, _all_but_seq):
        alike = list(group)
        if len(alike) < _ALIKE:
            single += alike
        else:
            places = msgspec.json.encode([each.seq for each in alike]).decode()
            found += connection.execute(_FINISH_ALIKE, (*values, places)).rowcount
    return found + (connection.executemany(_FINISH, map(msgspec.structs.astuple, single)).rowcount if single else 0)
