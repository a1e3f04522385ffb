"""The statements that insert, claim, requeue, finish and delete jobs in the table `dibs_jobs`.

They change only the jobs. `transitions.py` calls them and adds the consequences. They assume one table and one
writer at a time: an engine that differs overrides the methods of `JobTable`. A statement on a running job is fenced
by its receipt, so a worker that has lost a job cannot change it.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Collection, Iterable, Sequence
from itertools import chain, groupby, starmap
from operator import itemgetter
from typing import Any, Literal, NamedTuple

import msgspec
from msgspec.structs import astuple

from dibs.brokers.contract import PurgeState
from dibs.brokers.sql import pauses, rows
from dibs.brokers.sql.gate.table import GateTable
from dibs.brokers.sql.settlement import FinishedRow, Receipt, Settlement
from dibs.brokers.sql.workers import CLAIM_BITS, receipts_of
from dibs.brokers.tables import history, pruning
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import DUE, PARKED, PENDING, STALLED
from dibs.brokers.tables.schema import insert_into
from dibs.ledger.job_info import BODY_BYTES, PRIVATE_NOTE
from dibs.ledger.tally import MinuteSums
from dibs.model.message import Delivery, Message, now_ms

#: The index ranges of the ready and of the delayed jobs. A parked job that is due counts as ready, a
#: pending job as delayed, and a stalled job as neither.
WAITING: dict[PurgeState, tuple[str, ...]] = {
    "ready": ("state = 0", f"state = 1 AND due BETWEEN {PARKED} AND {PARKED} + :now"),
    "delayed": (
        "state = 1 AND due IS NULL",
        f"state = 1 AND due < {PARKED}",
        f"state = 1 AND due > {PARKED} + :now AND due <> {STALLED}",
    ),
}

#: Why waiting jobs get another due time. `delays.py` explains "set aside"; "spread" is for a replay with a rate.
Rescheduling = Literal["set aside", "resume", "retry", "spread"]
#: The jobs to which each change applies. A job may have moved on since it was found.
RESCHEDULABLE: dict[Rescheduling, str] = {
    "set aside": f"+state < 2 AND (+state = 0 OR +receipt = 0 OR coalesce({DUE}, 0) <= :now)",
    "resume": "+state = 1 AND +receipt = 0",
    "retry": f"+state = 1 AND +due < {STALLED} AND receipt IS NULL",
    "spread": "+state = 0",
}

#: A row's `seq` and its job's id. Both are needed, because a free `seq` is used again.
Place = tuple[int, str]


class QueueHead(NamedTuple):
    """What a queue has to offer."""

    queue: str
    has_ready: int
    #: When the first delayed job is due, in ms since 1970.
    due: int | None
    has_parked: int
    #: Some task in the database is paused.
    has_pauses: int


class Removed(NamedTuple):
    """A job that a statement took out of its queue, as it was before."""

    seq: int
    id: str
    queue: str
    headers: str | None
    private: int
    keep: int
    receipt: int | None


_REMOVED = ", ".join(Removed._fields)

#: The most rows that one statement inserts. More gain nothing, and each connection must parse the statement.
_AT_ONCE = 64
#: The columns that are the same for every plain job.
_CONSTANTS = {"state": rows.READY, "attempt": 1, "crashes": 0, "suspect": 0, "private": 0}
INSERT_PLAIN = f"INSERT INTO dibs_jobs ({', '.join([*_CONSTANTS, *rows.SHARED, *rows.OWN])})"
# The database chooses `seq`: one more than the largest.
_INSERT = insert_into("dibs_jobs", rows.JobRow.__struct_fields__)
# An existing body belongs to the same job, which is being retried.
_INSERT_BODY = "INSERT OR REPLACE INTO dibs_bodies (job, body) VALUES (?, ?)"
# Served by the index of the ids. The plus sign hides the column's type from the converters of a caller's connection.
_TAKEN = "SELECT +id FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))"

# Served by dibs_ready, dibs_delayed and the primary key of the queues, with one lookup in each per queue.
_PEEK = f"""
SELECT value, EXISTS (SELECT 1 FROM dibs_jobs WHERE state = 0 AND queue = value),
       (SELECT min(due) FROM dibs_jobs WHERE state = 1 AND queue = value),
       EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = value), {pauses.ANY}
FROM json_each(?) WHERE NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = value AND paused = 1)
"""  # noqa: S608 -- of constants
# Served by dibs_delayed, the earliest first.
_PROMOTE = """
UPDATE dibs_jobs SET state = 0 WHERE seq IN (
    SELECT seq FROM dibs_jobs WHERE state = 1 AND queue = ? AND due <= ? ORDER BY due LIMIT ?)
"""
CLAIMED = rows.columns(rows.ClaimedRow)
# Served by dibs_ready, in its order. It checks for a pause again, because one may have begun since `_PEEK`.
FROM_READY = """
FROM dibs_jobs
WHERE state = 0 AND queue = ?1 AND NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?1 AND paused = 1)
ORDER BY priority DESC, seq LIMIT ?2
"""
_READY = f"SELECT {CLAIMED} {FROM_READY}"
# Served by the primary key.
_HOLD = "UPDATE dibs_jobs SET state = 2, receipt = ?, started = ? WHERE seq IN (SELECT value FROM json_each(?))"
_HOLD_RANGE = "UPDATE dibs_jobs SET state = 2, receipt = ?, started = ? WHERE seq BETWEEN ? AND ?"
_RESTART = "UPDATE dibs_jobs SET started = ? WHERE seq = ? AND receipt = ?"

# Served by the primary key.
_HELD = "SELECT 1 FROM dibs_jobs WHERE seq = ? AND receipt = ?"
_REMOVE = "DELETE FROM dibs_jobs WHERE seq = ? AND receipt = ?"
_RELEASE = "UPDATE dibs_jobs SET state = 0, receipt = NULL, started = NULL WHERE seq = ? AND receipt = ?"
DONE = "UPDATE dibs_jobs SET state = 4, receipt = NULL, started = ifnull(?, started), ended = ?, worker = ?, note = ?"
_FINISH = f"{DONE}, result = ? WHERE seq = ? AND receipt = ?"
_CANCEL = """
UPDATE dibs_jobs SET state = 5, receipt = NULL, started = ?, ended = ?, worker = ?, note = ?
WHERE seq = ? AND receipt = ?
"""
_BURY = """
UPDATE dibs_jobs SET state = 3, receipt = NULL, started = ?, ended = ?, worker = ?, reason = ?, death_error = ?,
       crashes = ifnull(?, crashes)
WHERE seq = ? AND receipt = ?
"""
# It runs before the outcome is recorded, because each change rewrites the whole row.
_EMPTY = """
UPDATE dibs_jobs SET body = x'', error = iif(private, NULL, error), headers = iif(private, NULL, headers),
       properties = nullif(rtrim(properties), '{}')
WHERE seq = ? AND receipt = ?
"""
_DROP_BODY = "DELETE FROM dibs_bodies WHERE job = ?"

# Served by dibs_running: one worker's receipts are a range.
_REQUEUE_WORKER = """
UPDATE dibs_jobs SET state = 0, receipt = NULL, started = NULL, returns = returns + ?
WHERE seq IN (SELECT seq FROM dibs_jobs WHERE state = 2 AND receipt BETWEEN ? AND ? ORDER BY receipt, seq LIMIT ?)
RETURNING id, queue
"""
# Served by the primary key.
_REQUEUE = """
UPDATE dibs_jobs SET state = 0, receipt = NULL, started = NULL
WHERE (seq, receipt) IN (SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]') FROM json_each(?))
RETURNING id, queue
"""

# Served by the index of the ids.
_IS_PENDING = f"id IN (SELECT value FROM json_each(?)) AND +state = 1 AND +due IN ({STALLED}, {PENDING})"  # noqa: S608
_PENDING = f"SELECT {rows.columns(rows.JobRow)} FROM dibs_jobs WHERE {_IS_PENDING} ORDER BY +seq"  # noqa: S608
_DELETE_PENDING = f"DELETE FROM dibs_jobs WHERE {_IS_PENDING}"  # noqa: S608

# Served by the index of the ids, as there are few requests. The plus sign rules out the indexes of the states.
_IS_CANCELLABLE = "id IN (SELECT job FROM dibs_cancels) AND +state IN (0, 1)"
_CANCELLABLE = f"SELECT {_REMOVED} FROM dibs_jobs WHERE {_IS_CANCELLABLE}"  # noqa: S608
_CANCEL_KEPT = f"""
UPDATE dibs_jobs SET state = 5, started = NULL, ended = ?1, worker = NULL, reason = NULL, death_error = NULL,
       headers = iif(private, NULL, headers), properties = nullif(rtrim(properties), '{{}}'),
       note = iif(private, ?2, NULL), error = iif(private, NULL, error), body = iif(private, x'', body)
WHERE {_IS_CANCELLABLE} AND keep > 0
"""  # noqa: S608
_CANCEL_UNKEPT = f"DELETE FROM dibs_jobs WHERE {_IS_CANCELLABLE} AND keep <= 0"  # noqa: S608
# Served by the indexes of the states.
_PURGE = {
    state: f"""
        DELETE FROM dibs_jobs WHERE seq IN (
            {" UNION ALL ".join(f"SELECT seq FROM dibs_jobs WHERE {part} AND queue = :queue" for part in parts)}
            LIMIT :most)
        RETURNING {_REMOVED}"""  # noqa: S608
    for state, parts in WAITING.items()
}

# Served by the index of the ids.
_RESCHEDULE = {
    change: f"""
        UPDATE dibs_jobs SET state = :state, due = :due, receipt = :receipt
        WHERE id IN (SELECT value FROM json_each(:ids)) AND {condition} RETURNING id, queue"""  # noqa: S608
    for change, condition in RESCHEDULABLE.items()
}

# Served by the primary key. The job goes to the end of its queue, and its waiting time starts again.
_REPLAY = """
UPDATE dibs_jobs SET seq = (SELECT max(seq) + 1 FROM dibs_jobs), state = 0, expires = NULL, returns = 0, due = ?,
       attempt = 1, crashes = 0, suspect = 0, unknown_since = NULL, started = NULL, ended = NULL, worker = NULL,
       error = NULL, reason = NULL, death_error = NULL
WHERE seq = ? AND +id = ? AND +state = 3
"""
_DROP = "DELETE FROM dibs_jobs WHERE seq = ? AND +id = ? AND +state = 3"

MOVING = rows.columns(rows.MovingRow, due=DUE)
# Served by the primary key. No worker has the id 0, so no worker makes such a receipt.
_HOLD_FOR_MOVE = f"""
UPDATE dibs_jobs SET state = 2, receipt = ? << {rows.STATE_BITS} | state WHERE seq IN (SELECT value FROM json_each(?))
RETURNING {MOVING}
"""  # noqa: S608
_IS_MOVING = f"seq IN (SELECT value FROM json_each(?)) AND +state = 2 AND +receipt < 1 << {CLAIM_BITS}"  # noqa: S608
_RETURN_FROM_MOVE = f"UPDATE dibs_jobs SET state = receipt & 3, receipt = NULL WHERE {_IS_MOVING} RETURNING id, queue"  # noqa: S608
_DELETE_MOVED = f"DELETE FROM dibs_jobs WHERE {_IS_MOVING} RETURNING {_REMOVED}"  # noqa: S608


class JobTable:
    """Except for `peek`, the caller holds a write transaction. Queue names include the namespace."""

    #: What the driver raises for the values of one row. The transaction can continue after it.
    faults: tuple[type[Exception], ...] = ()
    #: The statements for unique and limited jobs.
    gate = GateTable()
    #: The statements of `reschedule`.
    rescheduling = _RESCHEDULE

    @property
    def skew(self) -> int:
        """The database's time minus this machine's, in ms. Stored times are the database's."""
        return 0

    def now(self) -> int:
        """Return the time with which stored times are compared."""
        return now_ms() + self.skew

    def lock(self, connection: Connection, keys: Iterable[str]) -> None:
        """Wait for the other transactions that have locked one of these keys, and keep them out until the commit."""

    def try_lock(self, connection: Connection, key: str) -> bool:  # noqa: ARG002
        """Do as `lock`, or return False instead of waiting."""
        return True

    def lock_jobs(self, connection: Connection, ids: Collection[str]) -> Collection[str]:  # noqa: ARG002
        """Keep other transactions from changing these jobs until the commit. The result may omit unknown ids."""
        return ids

    def lock_flows(self, connection: Connection, flows: Collection[str] | None) -> None:
        """Do as `lock` for these flows, or for all. A transaction must call it before it locks any job."""

    def is_duplicate(self, fault: Exception) -> bool:
        """Tell whether one of `faults` means that a job's id is taken."""
        raise NotImplementedError

    def find_taken(self, connection: Connection, ids: Sequence[str]) -> set[str]:
        """Return those of these ids that a job has."""
        return {job_id for (job_id,) in connection.execute(_TAKEN, (json.dumps(ids),))}

    def insert(self, connection: Connection, jobs: Iterable[rows.JobRow]) -> None:
        """Insert rows at the end of their queues, in this order."""
        connection.executemany(_INSERT, map(astuple, jobs))

    def insert_plain(self, connection: Connection, plain: Iterable[rows.Alike]) -> None:
        """Insert plain jobs, in this order.

        Most jobs are enqueued together with others of their task. One statement binds their shared values once. That
        takes half the time of single inserts, and does not release the GIL in between.
        """
        width = len(rows.OWN)
        for shared, alike in groupby(plain, itemgetter(0)):
            own = list(chain.from_iterable(each for _, each in alike))
            done = 0
            while left := (len(own) - done) // width:
                count = min(_AT_ONCE, 1 << left.bit_length() - 1)
                end = done + count * width
                connection.execute(_insertion(count), (*shared, *own[done:end]))
                done = end

    def store_bodies(self, connection: Connection, messages: Iterable[Message]) -> None:
        """Store the bodies that are too large for a row."""
        # The length comes first, which saves a call for each small job.
        if large := [
            (each.id, each.body) for each in messages if len(each.body) > BODY_BYTES and rows.is_apart(each)
        ]:
            connection.executemany(_INSERT_BODY, large)

    def peek(self, connection: Connection, queues_json: str) -> list[QueueHead]:
        """Look into those of these queues that are not paused."""
        return [QueueHead(*row) for row in connection.execute(_PEEK, (queues_json,))]

    def promote(self, connection: Connection, queue: str, limit: int) -> None:
        """Make at most `limit` due jobs ready."""
        connection.execute(_PROMOTE, (queue, now_ms(), limit))

    def claim_plain(
        self, connection: Connection, queue: str, receipt: int, limit: int, *, name: str
    ) -> list[Delivery] | None:
        """Do as `claim` by a shortcut. None: not all of its jobs are plain, or there is no shortcut."""
        del connection, queue, receipt, limit, name
        return None

    def claim(self, connection: Connection, queue: str, receipt: int, limit: int) -> list[rows.ClaimedRow]:
        """Make at most `limit` ready jobs running, and return them."""
        claimed = list(starmap(rows.ClaimedRow, self.read_ready(connection, queue, limit)))
        hold(connection, [row.seq for row in claimed], receipt)
        return claimed

    def read_ready(self, connection: Connection, queue: str, limit: int) -> list[Any]:
        """Return the columns `CLAIMED` of the jobs that `claim` takes."""
        return connection.execute(_READY, (queue, limit)).fetchall()

    def restart(self, connection: Connection, receipt: Receipt, started: int) -> None:
        """Set the start of a running job's next run."""
        connection.execute(_RESTART, (started, *receipt))

    def find_held(self, connection: Connection, receipts: Collection[Receipt]) -> set[Receipt]:
        """Return those of these receipts under which a job still runs."""
        return {receipt for receipt in receipts if connection.execute(_HELD, receipt).fetchone()}

    def settle(self, connection: Connection, settlement: Settlement) -> bool:
        """Take all jobs of a settlement out of the running state. False: one was not held, so nothing changed."""
        if settlement.count == len(settlement.finished) == 1 and not (settlement.large or settlement.emptied):
            return self.finish(connection, settlement.finished) == 1  # one fenced statement has nothing to undo
        connection.execute("SAVEPOINT settle")
        if settlement.large:
            self.drop_large_bodies(connection, settlement.large)
        if settlement.emptied:
            connection.executemany(_EMPTY, [delivery.receipt for delivery in settlement.emptied])
            connection.executemany(_DROP_BODY, [(delivery.message.id,) for delivery in settlement.emptied])
        found = self.finish(connection, settlement.finished) if settlement.finished else 0
        for statement, values in (
            (_REMOVE, settlement.removed),
            (_CANCEL, settlement.cancelled),
            (_BURY, settlement.buried),
            (_RELEASE, settlement.released),
        ):
            if values:
                found += connection.executemany(statement, values).rowcount
        if found < settlement.count:
            connection.execute("ROLLBACK TO settle")
        connection.execute("RELEASE settle")
        return found >= settlement.count

    def finish(self, connection: Connection, finished: Sequence[FinishedRow]) -> int:
        """Record jobs that are done, and return how many were held."""
        return connection.executemany(_FINISH, map(astuple, finished)).rowcount

    def tally(self, connection: Connection, sums: MinuteSums) -> list[history.Begun]:
        """Complete the statistics of a settlement. Return the minutes whose waiting jobs must still be counted."""
        return history.add(connection, sums)

    def drop_large_bodies(self, connection: Connection, ids: Iterable[str]) -> None:
        """Delete the separate bodies of jobs that are not private."""
        connection.executemany(_DROP_BODY, [(job_id,) for job_id in ids])

    def requeue(self, connection: Connection, receipts: Collection[Receipt]) -> dict[str, str]:
        """Make these running jobs ready. Return the queue of each by its id."""
        return dict(connection.execute(_REQUEUE, (json.dumps(list(receipts)),)).fetchall())

    def requeue_worker(self, connection: Connection, worker: int, most: int, *, has_died: bool) -> dict[str, str]:
        """Do as `requeue` for the first `most` jobs of a worker. A death is counted in their `returns`."""
        return dict(connection.execute(_REQUEUE_WORKER, (int(has_died), *receipts_of(worker), most)).fetchall())

    def take_pending(self, connection: Connection, ids: Collection[str]) -> list[rows.JobRow]:
        """Delete the pending and stalled jobs among these, with their bodies. Return them for another `insert`."""
        named = (json.dumps(list(ids)),)
        taken = list(starmap(rows.JobRow, connection.execute(_PENDING, named).fetchall()))
        connection.execute(_DELETE_PENDING, named)
        if large := [(row.id,) for row in taken if len(row.body) > BODY_BYTES]:
            connection.executemany(_DROP_BODY, large)
        return taken

    def cancel_requested(self, connection: Connection) -> list[Removed]:
        """Cancel the waiting jobs that `dibs_cancels` names, and delete those that are not kept."""
        jobs = list(starmap(Removed, connection.execute(_CANCELLABLE).fetchall()))
        if jobs:
            connection.execute(_CANCEL_KEPT, (now_ms(), PRIVATE_NOTE))
            connection.executemany(_DROP_BODY, [(job.id,) for job in jobs if job.private])
            connection.execute(_CANCEL_UNKEPT)
        return jobs

    def purge(self, connection: Connection, queue: str, state: PurgeState, most: int) -> list[Removed]:
        """Delete at most `most` waiting jobs."""
        values = {"queue": queue, "now": now_ms(), "most": most}
        return list(starmap(Removed, connection.execute(_PURGE[state], values).fetchall()))

    def reschedule(
        self, connection: Connection, change: Rescheduling, dues: Iterable[tuple[int, Sequence[str]]]
    ) -> dict[str, str]:
        """Give waiting jobs other due times. `dues` has each time with its ids. Return each changed job's queue."""
        statement, now = self.rescheduling[change], self.now()
        values = {"now": now, "receipt": 0 if change == "set aside" else None}
        # All are started before the first is read, so they take one round trip.
        cursors = [
            connection.execute(statement, {**values, "state": int(due > now), "due": due, "ids": json.dumps(ids)})
            for due, ids in dues
        ]
        return {job_id: queue for cursor in cursors for job_id, queue in cursor.fetchall()}

    def replay(self, connection: Connection, places: Sequence[Place]) -> list[str]:
        """Make the dead letters among these ready, and return their ids."""
        now = now_ms()
        pruning.forget_letters(connection, [seq for seq, _ in places])
        return [job_id for seq, job_id in places if connection.execute(_REPLAY, (now, seq, job_id)).rowcount]

    def drop(self, connection: Connection, places: Sequence[Place]) -> list[str]:
        """Delete the dead letters among these, and return their ids."""
        pruning.forget_letters(connection, [seq for seq, _ in places])
        return [job_id for seq, job_id in places if connection.execute(_DROP, (seq, job_id)).rowcount]

    def hold_for_move(self, connection: Connection, seqs: Sequence[int], mark: int) -> list[rows.MovingRow]:
        """Make these jobs look as if they ran, and return them in any order. It may skip busy ones."""
        return list(starmap(rows.MovingRow, connection.execute(_HOLD_FOR_MOVE, (mark, json.dumps(seqs))).fetchall()))

    def return_from_move(self, connection: Connection, seqs: Collection[int]) -> dict[str, str]:
        """Undo `hold_for_move`. Return the queue of each job by its id."""
        return dict(connection.execute(_RETURN_FROM_MOVE, (json.dumps(list(seqs)),)).fetchall())

    def delete_moved(self, connection: Connection, seqs: Sequence[int]) -> list[Removed]:
        """Delete those of these jobs that are held for a move."""
        moved = list(starmap(Removed, connection.execute(_DELETE_MOVED, (json.dumps(seqs),)).fetchall()))
        pruning.forget_letters(connection, [job.seq for job in moved])
        return moved

    def has_forgettable(self, connection: Connection) -> bool:
        """Tell whether `prune` would delete a job."""
        return pruning.has_forgettable(connection, now_ms())

    def prune(self, connection: Connection, most: int) -> int:
        """Delete at most `most` jobs whose `keep` has passed, with all their rows. Return their number."""
        return pruning.prune(connection, now_ms(), most)

    def forget(self, connection: Connection, ids: Collection[str]) -> None:
        """Delete the runs, notes, tags, merged calls and bodies of these deleted jobs."""
        pruning.forget(connection, ids)


def plain_values(index: int) -> str:
    """Return the values of one job for `INSERT_PLAIN`. The shared parameters come first, then those of each job."""
    shared = range(1, 1 + len(rows.SHARED))
    first = shared.stop + index * len(rows.OWN)
    parameters = [f"?{number}" for number in (*shared, *range(first, first + len(rows.OWN)))]
    return ", ".join([*map(str, _CONSTANTS.values()), *parameters])


@functools.cache
def _insertion(count: int) -> str:
    """Return the statement for `count` plain jobs, which is a power of two."""
    return f"{INSERT_PLAIN} VALUES " + ", ".join(f"({plain_values(index)})" for index in range(count))


def hold(connection: Connection, seqs: Sequence[int], receipt: int) -> None:
    """Make these jobs running."""
    if not seqs:
        return
    first, last = min(seqs), max(seqs)
    if last - first < len(seqs):  # a range needs no lookup per job
        connection.execute(_HOLD_RANGE, (receipt, now_ms(), first, last))
    else:
        connection.execute(_HOLD, (receipt, now_ms(), msgspec.json.encode(seqs).decode()))
