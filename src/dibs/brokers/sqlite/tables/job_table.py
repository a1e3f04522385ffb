"""The job table on SQLite: the statements on `dibs_jobs`. `dibs.brokers.sql.job_table` states the contract."""
# ruff: noqa: S608 -- built from constants

import json
import re
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, groupby, repeat, starmap
from operator import itemgetter
from typing import Any, cast

import msgspec
from msgspec.structs import astuple

from dibs.brokers.contract import PurgeState
from dibs.brokers.sql import claimed_rows, rows
from dibs.brokers.sql.claimed_rows import Claim, ClaimedGroup
from dibs.brokers.sql.job_table import (
    MARK_FOR_MOVE,
    MOVING,
    RESCHEDULABLE,
    Cutoff,
    JobTable,
    Place,
    QueueHead,
    Removed,
    Rescheduling,
)
from dibs.brokers.sql.pauses import pause_table
from dibs.brokers.sql.retries_and_ends import Settlement
from dibs.brokers.sql.split_batch import FinishedJobs
from dibs.brokers.sql.workers import CLAIM_BITS, Receipt, receipts_of
from dibs.brokers.sqlite import fast_path
from dibs.brokers.sqlite.tables.gate_table import SqliteGateTable
from dibs.brokers.tables import pruning
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.ledger import queue_stats
from dibs.brokers.tables.schema import BODY, select_list
from dibs.brokers.tables.states import CANCELLED, DEAD, DELAYED, DONE, PENDING, READY, RUNNING, STALLED, WAITING
from dibs.ledger.job_info import BODY_BYTES, PRIVATE_NOTE
from dibs.ledger.tally import MinuteSums
from dibs.model.message import DEFAULT_KEEP, DEFAULT_PRIORITY, Delivery, now_ms

_REMOVED = ", ".join(Removed._fields)


# Served by dibs_ready, dibs_by_due and the primary key of the queues, with one lookup in each per queue.
HEADS = f"""
SELECT value, EXISTS (SELECT 1 FROM dibs_jobs WHERE state = {READY} AND queue = value),
       (SELECT min(due) FROM dibs_jobs WHERE state = {DELAYED} AND queue = value),
       EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = value), {pause_table.ANY}
FROM {{queues}} WHERE NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = value AND is_paused = 1)
"""
PEEK = HEADS.format(queues="json_each(?)")
# Served by dibs_by_due, the earliest first.
_PROMOTE = f"""
UPDATE dibs_jobs SET state = {READY} WHERE seq IN (
    SELECT seq FROM dibs_jobs WHERE state = {DELAYED} AND queue = ? AND due <= ? ORDER BY due LIMIT ?)
"""
#: The values of `claimed_rows.SHARED` that most jobs have, and the condition for them.
_USUAL = DEFAULT_PRIORITY, 1, 0, 0, None, round(DEFAULT_KEEP * 1000), 0, "application/json", None, None, 0
_IS_USUAL = " AND ".join(
    f"{name} ISNULL" if value is None else f"{name} = {value!r}"
    for name, value in zip(claimed_rows.SHARED, _USUAL, strict=True)
)
_SMALL_BODY = f"iif(length(body) BETWEEN 1 AND {BODY_BYTES}, body, NULL)"
#: The result columns for `read_claim`. The first has the shared values as JSON, or is NULL for the usual ones. A body
#: that may be large is NULL.
CLAIMED = (
    f"iif({_IS_USUAL}, NULL, json_array({', '.join(claimed_rows.SHARED)})), "
    f"{select_list(claimed_rows.OWN, body=_SMALL_BODY)}"
)
_shared = itemgetter(0)
#: The columns that can be large. The shared ones include the error.
_BODY_PLACE = 1 + claimed_rows.OWN.index("body")
_sized, _body = itemgetter(0, _BODY_PLACE, 1 + claimed_rows.OWN.index("headers")), itemgetter(_BODY_PLACE)
# Served by the primary keys.
_BODY_OF = f"SELECT {BODY} FROM dibs_jobs WHERE seq = ?"
_ESCAPE = re.compile(r"\\.")
# Served by dibs_ready, in its order. It checks for a pause again, because one may have begun since `PEEK`.
_READY = f"""
SELECT {CLAIMED} FROM dibs_jobs
WHERE state = {READY} AND queue = ?1 AND NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?1 AND is_paused = 1)
ORDER BY priority DESC, seq LIMIT ?2
"""
# Served by the primary key.
_HOLD = (
    f"UPDATE dibs_jobs SET state = {RUNNING}, receipt = ?, started = ? WHERE seq IN (SELECT value FROM json_each(?))"
)
_HOLD_ONE = f"UPDATE dibs_jobs SET state = {RUNNING}, receipt = ?, started = ? WHERE seq = ?"
_HOLD_RANGE = f"UPDATE dibs_jobs SET state = {RUNNING}, receipt = ?, started = ? WHERE seq BETWEEN ? AND ?"
_RESTART = "UPDATE dibs_jobs SET started = ? WHERE seq = ? AND receipt = ?"
_SET_HELD_HEADERS = "UPDATE dibs_jobs SET headers = ? WHERE seq = ? AND receipt = ?"

# Served by the primary keys.
_APPEND = """
INSERT INTO dibs_journal (job, start, data)
SELECT id, coalesce((SELECT start + length(data) FROM dibs_journal WHERE job = id ORDER BY start DESC LIMIT 1), 0), ?
FROM dibs_jobs WHERE seq = ? AND receipt = ?
"""
# Served by the primary key.
_HELD = "SELECT 1 FROM dibs_jobs WHERE seq = ? AND receipt = ?"
_REMOVE = "DELETE FROM dibs_jobs WHERE seq = ? AND receipt = ?"
_RELEASE = f"UPDATE dibs_jobs SET state = {READY}, receipt = NULL, started = NULL WHERE seq = ? AND receipt = ?"
_SET_DONE = (
    f"UPDATE dibs_jobs SET state = {DONE}, receipt = NULL, started = ifnull(?, started), ended = ?, worker = ?, "
    "note = ?"
)
_FINISH = f"{_SET_DONE}, result = ? WHERE seq = ? AND receipt = ?"
_CANCEL = f"""
UPDATE dibs_jobs SET state = {CANCELLED}, receipt = NULL, started = ?, ended = ?, worker = ?, note = ?
WHERE seq = ? AND receipt = ?
"""
_BURY = f"""
UPDATE dibs_jobs SET state = {DEAD}, receipt = NULL, started = ?, ended = ?, worker = ?, reason = ?, death_error = ?,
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
_REQUEUE_WORKER = f"""
UPDATE dibs_jobs SET state = {READY}, receipt = NULL, started = NULL, returns = returns + ?
WHERE seq IN (SELECT seq FROM dibs_jobs WHERE state = {RUNNING} AND receipt BETWEEN ? AND ?
              ORDER BY receipt, seq LIMIT ?)
RETURNING id, queue
"""
# Served by the primary key.
_REQUEUE = f"""
UPDATE dibs_jobs SET state = {READY}, receipt = NULL, started = NULL, returns = returns + ?
WHERE (seq, receipt) IN (SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]') FROM json_each(?))
RETURNING id, queue
"""

# Served by the index of the ids.
_IS_PENDING = f"id IN (SELECT value FROM json_each(?)) AND +state IN ({STALLED}, {PENDING})"
_PENDING = f"SELECT {rows.columns(rows.JobRow)} FROM dibs_jobs WHERE {_IS_PENDING} ORDER BY +seq"
_DELETE_PENDING = f"DELETE FROM dibs_jobs WHERE {_IS_PENDING}"
_HOLD_NEW = f"""
UPDATE dibs_jobs SET state = {RUNNING}, receipt = 0 WHERE id IN (SELECT value FROM json_each(?)) RETURNING id, seq
"""

# Served by the index of the ids, as there are few requests. The plus sign rules out the indexes of the states.
_IS_CANCELLABLE = f"id IN (SELECT job FROM dibs_cancels) AND +state < {RUNNING}"
_CANCELLABLE = f"SELECT {_REMOVED} FROM dibs_jobs WHERE {_IS_CANCELLABLE}"
_CANCEL_KEPT = f"""
UPDATE dibs_jobs SET state = {CANCELLED}, started = NULL, ended = ?1, worker = NULL, reason = NULL,
       death_error = NULL, headers = iif(private, NULL, headers), properties = nullif(rtrim(properties), '{{}}'),
       note = iif(private, ?2, NULL), error = iif(private, NULL, error), body = iif(private, x'', body)
WHERE {_IS_CANCELLABLE} AND keep > 0
"""
_CANCEL_UNKEPT = f"DELETE FROM dibs_jobs WHERE {_IS_CANCELLABLE} AND keep <= 0"
# Served by the indexes of the states.
# All processes have one clock, so the time decides alone. A free `seq` is used again.
_TO_PURGE = (
    "SELECT seq FROM dibs_jobs WHERE {} AND queue = :queue AND coalesce(enqueued, 0) NOT BETWEEN :later AND :now"
)
_PURGE = {
    state: f"""
        DELETE FROM dibs_jobs WHERE seq IN ({" UNION ALL ".join(map(_TO_PURGE.format, parts))} LIMIT :most)
        RETURNING {_REMOVED}"""
    for state, parts in WAITING.items()
}

# Served by the index of the ids.
_RESCHEDULE: dict[Rescheduling, str] = {
    change: f"""
        UPDATE dibs_jobs SET state = :state, due = :due, receipt = :receipt
        WHERE id IN (SELECT value FROM json_each(:ids)) AND {condition} RETURNING id, queue"""
    for change, condition in RESCHEDULABLE.items()
}

# Served by the primary key.
_SET_HEADERS = "UPDATE dibs_jobs SET headers = ?, properties = ? WHERE seq = ?"
_UNPARK = "UPDATE dibs_jobs SET state = ?, due = ?, receipt = NULL WHERE seq = ?"

# Served by the primary key. The job goes to the end of its queue, and its waiting time starts again.
_REPLAY = f"""
UPDATE dibs_jobs SET seq = (SELECT max(seq) + 1 FROM dibs_jobs), state = {READY}, expires = NULL, returns = 0,
       due = ?, attempt = 1, crashes = 0, suspect = 0, unknown_since = NULL, started = NULL, ended = NULL,
       worker = NULL, error = NULL, reason = NULL, death_error = NULL, error_group = NULL
WHERE seq = ? AND +id = ? AND +state = {DEAD}
"""
_DROP = f"DELETE FROM dibs_jobs WHERE seq = ? AND +id = ? AND +state = {DEAD}"
# Served by the primary key. No worker has the id 0, so no worker makes such a receipt.
_HOLD_FOR_MOVE = f"""
UPDATE dibs_jobs SET {MARK_FOR_MOVE}
WHERE seq IN (SELECT value FROM json_each(?)) RETURNING {MOVING}
"""
_IS_MOVING = f"seq IN (SELECT value FROM json_each(?)) AND +state = {RUNNING} AND +receipt < 1 << {CLAIM_BITS}"
_RETURN_FROM_MOVE = f"UPDATE dibs_jobs SET state = receipt & 3, receipt = NULL WHERE {_IS_MOVING} RETURNING id, queue"
_DELETE_MOVED = f"DELETE FROM dibs_jobs WHERE {_IS_MOVING} RETURNING {_REMOVED}"

# Served by the primary key. A list of results in the statement, or a join with one, is as slow as single updates.
_SET_RESULTS = f"{_SET_DONE}, result = dibs_result(seq) WHERE +receipt = ?"
_FINISH_TOGETHER = f"{_SET_RESULTS} AND seq IN (SELECT value FROM json_each(?))"
_FINISH_RANGE = f"{_SET_RESULTS} AND seq BETWEEN ? AND ?"
#: The number of jobs from which it is faster than single updates.
_TOGETHER = 4


class SqliteJobTable(fast_path.Inserts, JobTable):
    faults = fast_path.FAULTS
    gate = SqliteGateTable()
    rescheduling = _RESCHEDULE
    most_bytes = claimed_rows.MOST_BYTES

    @property
    def skew(self) -> int:
        return 0

    def lock(self, connection: Connection, keys: Iterable[str]) -> None:
        """Do nothing: there is one writer at a time."""

    def try_lock(self, connection: Connection, key: str) -> bool:  # noqa: ARG002
        return True

    def lock_jobs(self, connection: Connection, ids: Collection[str]) -> Collection[str]:  # noqa: ARG002
        return ids

    def lock_flows(self, connection: Connection, flows: Collection[str] | None) -> None:
        """Do nothing: there is one writer at a time."""

    def try_lock_flow(self, connection: Connection, flow: str) -> bool:  # noqa: ARG002
        return True

    def peek(self, connection: Connection, queues_json: str) -> list[QueueHead]:
        return [QueueHead(*row) for row in connection.execute(PEEK, (queues_json,))]

    def promote(self, connection: Connection, queue: str, limit: int) -> None:
        connection.execute(_PROMOTE, (queue, now_ms(), limit))

    def claim(self, connection: Connection, queue: str, receipt: int, limit: int) -> claimed_rows.Claim:
        claim = self.read_ready(connection, queue, limit)
        seqs: list[int] = []
        for group in claim.groups:
            seqs += group.seqs
        _hold(connection, seqs, receipt)
        return claim

    def read_ready(self, connection: Connection, queue: str, limit: int) -> claimed_rows.Claim:
        """Return the jobs that `claim` takes."""
        return read_claim(connection, _READY, (queue, limit), self.most_bytes)

    def restart(self, connection: Connection, receipt: Receipt, started: int) -> None:
        connection.execute(_RESTART, (started, *receipt))

    def set_held_headers(self, connection: Connection, jobs: Mapping[Receipt, rows.JobRow]) -> None:
        connection.executemany(_SET_HELD_HEADERS, [(row.headers, *receipt) for receipt, row in jobs.items()])

    def append(self, connection: Connection, entries: Sequence[tuple[Delivery, bytes]]) -> None:
        connection.executemany(_APPEND, [(entry, *delivery.receipt) for delivery, entry in entries])

    def find_held(self, connection: Connection, receipts: Collection[Receipt]) -> set[Receipt]:
        return {receipt for receipt in receipts if connection.execute(_HELD, receipt).fetchone()}

    def settle(self, connection: Connection, settlement: Settlement) -> bool:
        if settlement.count == len(settlement.finished.seqs) == 1 and not (settlement.large or settlement.emptied):
            # One fenced statement has nothing to undo.
            return self.finish(connection, settlement.finished, settlement.worker) == 1
        connection.execute("SAVEPOINT settle")
        if settlement.large:
            self.drop_large_bodies(connection, settlement.large)
        if settlement.emptied:
            connection.executemany(_EMPTY, [delivery.receipt for delivery in settlement.emptied])
            connection.executemany(_DROP_BODY, [(delivery.message.id,) for delivery in settlement.emptied])
        found = self.finish(connection, settlement.finished, settlement.worker) if settlement.finished.seqs else 0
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

    def finish(self, connection: Connection, finished: FinishedJobs, worker: str) -> int:
        """Record jobs that are done, and return how many were held.

        Neighbours with the same times share one statement, which takes less than half of the time. This cost matters
        only for jobs that take less than a millisecond, and most of those have such neighbours.
        """
        if len(finished.seqs) == 1:
            (seq,), (receipt,), (started,), (ended,), (note,), (result,) = astuple(finished)
            return connection.execute(_FINISH, (started, ended, worker, note, result, seq, receipt)).rowcount
        columns = finished.starts, finished.ends, repeat(worker), finished.notes
        results = cast("fast_path.JobConnection", connection).results
        found = end = 0
        single: list[tuple[Any, ...]] = []
        for shared, alike in groupby(zip(*columns, finished.receipts, strict=False)):
            start, end = end, end + len(list(alike))
            jobs = zip(finished.seqs[start:end], finished.results[start:end], strict=True)
            if end - start < _TOGETHER:
                single += [(*shared[:-1], result, seq, shared[-1]) for seq, result in jobs]
                continue
            try:
                results.update(jobs)
                first, last = min(results), max(results)
                if last - first < len(results):
                    found += connection.execute(_FINISH_RANGE, (*shared, first, last)).rowcount
                else:
                    seqs = msgspec.json.encode([*results]).decode()
                    found += connection.execute(_FINISH_TOGETHER, (*shared, seqs)).rowcount
            finally:
                results.clear()
        return found + (connection.executemany(_FINISH, single).rowcount if single else 0)

    def tally(self, connection: Connection, sums: MinuteSums) -> list[queue_stats.Begun]:
        return queue_stats.add(connection, sums)

    def drop_large_bodies(self, connection: Connection, ids: Iterable[str]) -> None:
        """Delete the separate bodies of jobs that are not private. Overwriting their pages would triple the cost."""
        try:
            connection.execute("PRAGMA secure_delete = FAST")
            connection.executemany(_DROP_BODY, [(job_id,) for job_id in ids])
        finally:
            connection.execute("PRAGMA secure_delete = ON")

    def requeue(self, connection: Connection, receipts: Collection[Receipt], *, has_died: bool) -> dict[str, str]:
        return dict(connection.execute(_REQUEUE, (int(has_died), json.dumps(list(receipts)))).fetchall())

    def requeue_worker(self, connection: Connection, worker: int, most: int, *, has_died: bool) -> dict[str, str]:
        return dict(connection.execute(_REQUEUE_WORKER, (int(has_died), *receipts_of(worker), most)).fetchall())

    def take_pending(self, connection: Connection, ids: Collection[str]) -> list[rows.JobRow]:
        named = (json.dumps(list(ids)),)
        taken = list(starmap(rows.JobRow, connection.execute(_PENDING, named).fetchall()))
        connection.execute(_DELETE_PENDING, named)
        if large := [(row.id,) for row in taken if len(row.body) > BODY_BYTES]:
            connection.executemany(_DROP_BODY, large)
        return taken

    def hold(self, connection: Connection, ids: Collection[str]) -> dict[str, Receipt]:
        return {job_id: (seq, 0) for job_id, seq in connection.execute(_HOLD_NEW, (json.dumps(list(ids)),))}

    def cancel_requested(self, connection: Connection) -> list[Removed]:
        jobs = list(starmap(Removed, connection.execute(_CANCELLABLE).fetchall()))
        if jobs:
            connection.execute(_CANCEL_KEPT, (now_ms(), PRIVATE_NOTE))
            connection.executemany(_DROP_BODY, [(job.id,) for job in jobs if job.private])
            connection.execute(_CANCEL_UNKEPT)
        return jobs

    def purge(
        self, connection: Connection, queue: str, state: PurgeState, most: int, cutoff: Cutoff
    ) -> list[Removed]:
        values = {"queue": queue, "now": now_ms(), "most": most, "later": cutoff.time + 1}
        return list(starmap(Removed, connection.execute(_PURGE[state], values).fetchall()))

    def set_headers(self, connection: Connection, jobs: Mapping[int, rows.JobRow]) -> None:
        connection.executemany(_SET_HEADERS, [(row.headers, row.properties, seq) for seq, row in jobs.items()])

    def unpark(self, connection: Connection, jobs: Mapping[int, rows.JobRow]) -> None:
        connection.executemany(_UNPARK, [(row.state, row.due, seq) for seq, row in jobs.items()])

    def replay(self, connection: Connection, places: Sequence[Place]) -> list[str]:
        now = now_ms()
        return [job_id for seq, job_id in places if connection.execute(_REPLAY, (now, seq, job_id)).rowcount]

    def drop(self, connection: Connection, places: Sequence[Place]) -> list[str]:
        return [job_id for seq, job_id in places if connection.execute(_DROP, (seq, job_id)).rowcount]

    def hold_for_move(self, connection: Connection, seqs: Sequence[int], mark: int) -> list[rows.MovingRow]:
        return list(starmap(rows.MovingRow, connection.execute(_HOLD_FOR_MOVE, (mark, json.dumps(seqs))).fetchall()))

    def return_from_move(self, connection: Connection, seqs: Collection[int]) -> dict[str, str]:
        return dict(connection.execute(_RETURN_FROM_MOVE, (json.dumps(list(seqs)),)).fetchall())

    def delete_moved(self, connection: Connection, seqs: Sequence[int]) -> list[Removed]:
        return list(starmap(Removed, connection.execute(_DELETE_MOVED, (json.dumps(seqs),)).fetchall()))

    def has_forgettable(self, connection: Connection) -> bool:
        return pruning.has_forgettable(connection, now_ms())

    def prune(self, connection: Connection, most: int) -> int:
        return pruning.prune(connection, now_ms(), most)

    def forget(self, connection: Connection, ids: Collection[str]) -> None:
        pruning.forget(connection, ids)


JOBS = SqliteJobTable()


def _hold(connection: Connection, seqs: Sequence[int], receipt: int) -> None:
    """Make these jobs running."""
    if not seqs:
        return
    if len(seqs) == 1:
        connection.execute(_HOLD_ONE, (receipt, now_ms(), seqs[0]))
        return
    first, last = min(seqs), max(seqs)
    if last - first < len(seqs):  # a range needs no lookup per job
        connection.execute(_HOLD_RANGE, (receipt, now_ms(), first, last))
    else:
        connection.execute(_HOLD, (receipt, now_ms(), msgspec.json.encode(seqs).decode()))


def read_claim(connection: Connection, statement: str, values: Sequence[object], most_bytes: int) -> Claim:
    """Run a statement that selects `CLAIMED`. See `claimed_rows.MOST_BYTES` for `most_bytes`.

    It uses the driver's fast decoding, and the connection's lenient one only if it meets invalid UTF-8.
    """
    driver: Any = connection
    lenient, driver.text_factory = driver.text_factory, str
    try:
        return _to_claim(connection, connection.execute(statement, values), most_bytes)
    except sqlite3.OperationalError as error:
        if hasattr(error, "sqlite_errorcode"):  # from SQLite, not from the decoding
            raise
    finally:
        driver.text_factory = lenient
    return _to_claim(connection, connection.execute(statement, values), most_bytes)


def _to_claim(connection: Connection, cursor: Any, most_bytes: int) -> Claim:
    found: dict[str | None, list[Any]] = {}
    size = 0
    try:
        while size <= most_bytes:
            rows = cursor.fetchmany(claimed_rows.FEW_JOBS)
            if has_large := None in map(_body, rows):
                rows = list(_with_bodies(connection, rows, most_bytes - size))
            for shared, alike in groupby(rows, _shared):
                found.setdefault(shared, []).extend(alike)
            if has_large or len(rows) == claimed_rows.FEW_JOBS:
                size += sum(map(len, filter(None, chain.from_iterable(map(_sized, rows)))))
            if len(rows) < claimed_rows.FEW_JOBS:
                break
    finally:
        cursor.close()
    groups = []
    for shared, rows in found.items():
        _, *own = zip(*rows, strict=True)
        common: Any = _USUAL if shared is None else _decode(shared)
        groups.append(ClaimedGroup(*common, *own))
    return Claim(groups, size > most_bytes)


def _with_bodies(connection: Connection, rows: list[Any], most_bytes: int) -> Iterator[Any]:
    """Yield these rows with the bodies that they lack, until those exceed `most_bytes`."""
    for row in rows:
        body = _body(row) or connection.execute(_BODY_OF, (row[1],)).fetchone()[0]
        yield (*row[:_BODY_PLACE], body, *row[_BODY_PLACE + 1 :])
        if (most_bytes := most_bytes - len(body)) < 0:
            return


def _decode(shared: str) -> Any:
    if "\\x" in shared:  # the lenient decoding writes an invalid byte as an escape that JSON does not have
        shared = _ESCAPE.sub(lambda found: "\\\\x" if found[0] == "\\x" else found[0], shared)
    return msgspec.json.decode(shared)
