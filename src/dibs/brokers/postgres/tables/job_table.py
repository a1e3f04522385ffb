"""The job table on PostgreSQL, where many transactions write at once. It calls those in `functions/`.

A job's row in `dibs_states` decides every race: a statement locks that row first, and checks its state again. A
statement that makes a job ready or delayed must set `xid`, or workers with a bookmark would pass over the job.
"""
# ruff: noqa: S608 -- built from constants

import json
import time
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import starmap
from typing import Any, NamedTuple

from msgspec.structs import astuple

from dibs.brokers.contract import PurgeState
from dibs.brokers.postgres import enqueueing, timeouts
from dibs.brokers.postgres.clock import ServerClock
from dibs.brokers.postgres.errors import Refused
from dibs.brokers.postgres.statements.jobs import index_order
from dibs.brokers.postgres.tables.gate_table import PostgresGateTable
from dibs.brokers.sql import claimed_rows, rows
from dibs.brokers.sql.job_table import (
    MARK_FOR_MOVE,
    MOVING,
    RESCHEDULABLE,
    Cutoff,
    JobTable,
    Place,
    QueueHead,
    Removed,
)
from dibs.brokers.sql.pauses import pause_table
from dibs.brokers.sql.retries_and_ends import Settlement
from dibs.brokers.sql.workers import CLAIM_BITS, Receipt, receipts_of
from dibs.brokers.tables.connection import Connection, Cursor
from dibs.brokers.tables.ledger.queue_stats import Begun
from dibs.brokers.tables.states import CANCELLED, DEAD, DONE, PARKED, READY, RUNNING, WAITING
from dibs.ledger.job_info import PRIVATE_NOTE
from dibs.ledger.tally import MinuteSums
from dibs.model.journal import in_batches
from dibs.model.message import Delivery, Message

#: Seconds after which scans start from the beginning once more. They then find what a bookmark cannot: claims that a
#: crash of the server undid unnoticed, behind a pooler, and jobs that were settled after their `keep` had passed.
BOOKMARKS_LAST = 60.0
#: Pruning looks this many ms back, for jobs that were settled a moment after their end.
_LATE = 2000
_EARLIEST = -(2**63)
#: In place of a state, for a job that is not kept.
_DELETED = 0
#: From this many outcomes on, reading all jobs of their claims costs less than looking each one up.
_MANY_OUTCOMES = 64
#: Keys share this many advisory locks, because the server has room for only a few thousand. Lower numbers are in use.
_LOCKS = range(256, 512)
#: The same for flows. A transaction with some of these shares the lock of all flows.
_FLOW_LOCKS, ALL_FLOWS = range(128, 256), 2

_LOCK = "SELECT pg_advisory_xact_lock('dibs_meta'::regclass::oid::int, key) FROM unnest(CAST(? AS integer[])) AS key"
_TRY_LOCK = "SELECT pg_try_advisory_xact_lock('dibs_meta'::regclass::oid::int, ?)"
_SHARE_LOCK = "SELECT pg_advisory_xact_lock_shared('dibs_meta'::regclass::oid::int, ?)"
_LOCK_JOBS = "SELECT dibs_lock_jobs(?)"
_TAKEN = "SELECT id FROM dibs_calls WHERE id = ANY(?)"
_INSERT = "SELECT dibs_insert_or_fail(?)"
# An existing body belongs to the same job, which is being retried.
_INSERT_BODY = (
    "INSERT INTO dibs_bodies (job, body) VALUES (?, ?) ON CONFLICT (job) DO UPDATE SET body = excluded.body"
)
# The last column is true if no earlier transaction is still writing, in any database of the server.
_PEEK = f"""
SELECT queue, has_ready, due, bookmark, dibs_gate_news(queue, (CAST(?3 AS text[]))[array_position(?1, queue)]),
       {pause_table.ANY}, age(CAST(pg_snapshot_xmin(pg_current_snapshot()) AS xid)) <= 0
FROM dibs_peek(?1, ?2)
"""
_CLAIM = "SELECT * FROM dibs_claim(?, ?, ?, ?, ?, ?)"
_CLAIM_MANY = "SELECT * FROM dibs_claim_many(?, ?, ?, ?, ?, 1, ?)"
_TAKE_PENDING = "SELECT * FROM dibs_take_pending(?)"
_SETTLE = "SELECT dibs_settle(?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_SETTLE_MANY = "SELECT dibs_settle_many(?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_FINISH = "SELECT dibs_finish(?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"

# Served by the primary keys.
_RESTART = "UPDATE dibs_states SET started = ? WHERE seq = ? AND receipt = ?"
_SET_HELD_HEADERS = """
UPDATE dibs_calls SET headers = (CAST(?3 AS text[]))[array_position(CAST(?1 AS bigint[]), seq)]
WHERE seq = ANY(ARRAY(
    SELECT seq FROM dibs_states
    WHERE seq = ANY(CAST(?1 AS bigint[])) AND receipt = (CAST(?2 AS bigint[]))[array_position(?1, seq)]
    ORDER BY seq FOR SHARE))
RETURNING set_config('synchronous_commit', 'off', true)
"""
_HELD = "SELECT seq, receipt FROM dibs_states WHERE seq = ANY(?)"
_HOLD_NEW = f"""
UPDATE dibs_states AS job SET state = {RUNNING}, receipt = 0
WHERE seq = ANY(ARRAY(SELECT seq FROM dibs_calls WHERE id = ANY(?)))
RETURNING (SELECT id FROM dibs_calls AS call WHERE call.seq = job.seq), seq
"""
_BURY = f"""
WITH buried AS (
    UPDATE dibs_states SET state = {DEAD}, receipt = NULL, started = ?1, ended = ?2, worker = ?3, reason = ?4,
        death_error = ?5
    WHERE seq = ?7 AND receipt = ?8 RETURNING seq)
UPDATE dibs_calls SET crashes = ?6 WHERE seq = (SELECT seq FROM buried) AND crashes <> ?6
"""
_ERASED = """
error = CASE WHEN private = 0 THEN error END, headers = CASE WHEN private = 0 THEN headers END,
properties = nullif(rtrim(properties), '{}'), body = ''
"""
_EMPTY = f"UPDATE dibs_calls SET {_ERASED} WHERE seq = ANY(?)"
_DROP_BODIES = "DELETE FROM dibs_bodies WHERE job = ANY(?)"

#: The lane of the jobs that were given back comes before the others of their priority.
_GIVEN_BACK = "receipt = NULL, lane = dibs_lane(priority) | 1, xid = pg_current_xact_id()"
_ID_AND_QUEUE = "(SELECT id FROM dibs_calls AS call WHERE call.seq = job.seq), queue"
# The first parameter has the bookmarks. A job with keys is parked next, so it leaves its lane.
_IN_ORDER = f"""
WITH job AS ({{}} RETURNING seq, queue, lane, keys),
lanes AS (SELECT queue, lane, min(seq) AS first FROM job WHERE keys IS NULL GROUP BY queue, lane)
SELECT {_ID_AND_QUEUE} FROM job
WHERE (SELECT count(dibs_sort_requeued(queue, lane, first, CAST(?1 AS jsonb) ->> queue)) FROM lanes) >= 0
"""
_REQUEUE = _IN_ORDER.format(f"""
UPDATE dibs_states SET state = {READY}, started = NULL, returns = returns + ?4, {_GIVEN_BACK}
WHERE seq = ANY(?2) AND receipt = (CAST(?3 AS bigint[]))[array_position(?2, seq)]
""")
# Served by dibs_running: one worker's receipts are a range.
_REQUEUE_WORKER = _IN_ORDER.format(f"""
UPDATE dibs_states SET state = {READY}, started = NULL, returns = returns + ?2, {_GIVEN_BACK}
WHERE seq = ANY(ARRAY(
    SELECT seq FROM dibs_states WHERE state = {RUNNING} AND receipt BETWEEN ?3 AND ?4
    ORDER BY receipt, seq LIMIT ?5 FOR UPDATE))
""")

# All parts of a statement see the tables as they were before it.
_REMOVED = """
SELECT seq, id, queue, headers, private, keep, receipt
FROM gone, LATERAL (SELECT id, headers, private FROM dibs_calls WHERE seq = gone.seq LIMIT 1) AS call
"""
_DELETE = f"""
WITH gone AS (DELETE FROM dibs_states WHERE {{}} RETURNING *),
calls AS (DELETE FROM dibs_calls WHERE seq = ANY(ARRAY(SELECT seq FROM gone)))
{_REMOVED}"""
_CANCEL = f"""
WITH gone AS (
    DELETE FROM dibs_states
    WHERE seq = ANY(ARRAY(SELECT (SELECT seq FROM dibs_calls WHERE id = job) FROM dibs_cancels))
        AND +state < {RUNNING}
    RETURNING *),
kept AS (
    INSERT INTO dibs_finished (seq, keep, due, ended, priority, returns, state, queue, note)
    SELECT seq, keep, due, ?, priority, returns, {CANCELLED}, queue,
           (SELECT CAST(? AS text) FROM dibs_calls WHERE seq = gone.seq AND private = 1)
    FROM gone WHERE keep > 0),
emptied AS (
    UPDATE dibs_calls SET {_ERASED}
    WHERE seq = ANY(ARRAY(SELECT seq FROM gone WHERE keep > 0)) AND private = 1),
unkept AS (DELETE FROM dibs_calls WHERE seq = ANY(ARRAY(SELECT seq FROM gone WHERE keep <= 0)))
{_REMOVED}"""
# Served by dibs_ready and dibs_by_due, in their order. Producers' clocks differ, so `seq` decides where it can.
_PURGE = {
    state: [
        _DELETE.format(f"""seq = ANY(ARRAY(
            SELECT seq FROM dibs_states WHERE {part} AND queue = :queue AND (+seq <= :seq OR :time >= (
                SELECT coalesce(enqueued, 0) FROM dibs_calls AS call WHERE call.seq = dibs_states.seq))
            ORDER BY {index_order(part)} LIMIT :most FOR UPDATE SKIP LOCKED))""")
        for part in parts
    ]
    for state, parts in WAITING.items()
}

# A parked call without `keys` was stored in a caller's transaction. A unique one must be merged first.
_RESCHEDULE = f"""
UPDATE dibs_states AS job SET state = :state, due = :due, receipt = :receipt, xid = pg_current_xact_id()
WHERE seq = ANY(ARRAY(
    SELECT (SELECT seq FROM dibs_calls WHERE id = wanted)
    FROM json_array_elements_text(CAST(:ids AS json)) AS wanted))
    AND (+state <> {PARKED} OR keys IS NOT NULL OR (
        SELECT CAST(dibs_keys(headers) AS json) -> 'unique' IS NULL FROM dibs_calls AS call WHERE call.seq = job.seq))
    AND {{}}
RETURNING (SELECT id FROM dibs_calls AS call WHERE call.seq = job.seq), queue
"""

# Served by the primary keys.
_SET_HEADERS = """
UPDATE dibs_calls SET headers = (CAST(?2 AS text[]))[array_position(CAST(?1 AS bigint[]), seq)],
    properties = (CAST(?3 AS text[]))[array_position(?1, seq)]
WHERE seq = ANY(CAST(?1 AS bigint[]))
"""
# With a `last_call`, a claim that chose the job under its old limit does not get it. See dibs_hold_parked.
_UNPARK = """
UPDATE dibs_states AS own SET state = (CAST(?2 AS smallint[]))[array_position(CAST(?1 AS bigint[]), seq)],
    due = (CAST(?3 AS bigint[]))[array_position(?1, seq)], receipt = NULL, keys = NULL, unique_key = NULL,
    last_call = (SELECT job.last_call FROM dibs_gated_jobs(ARRAY[own.seq]) AS job), xid = pg_current_xact_id()
WHERE seq = ANY(CAST(?1 AS bigint[]))
"""

# Served by the primary keys. A seq is never used again, so it identifies its job.
_REPLAY = f"""
WITH call AS (
    UPDATE dibs_calls SET seq = DEFAULT, expires = NULL, attempt = 1, crashes = 0, suspect = 0, unknown_since = NULL,
        error = NULL
    WHERE seq = (SELECT seq FROM dibs_states WHERE seq = ?2 AND +state = {DEAD} FOR UPDATE) RETURNING seq, id)
UPDATE dibs_states AS job SET seq = call.seq, state = {READY}, lane = dibs_lane(priority),
    xid = pg_current_xact_id(), returns = 0, last_call = 0, due = ?1, started = NULL, ended = NULL, worker = NULL,
    reason = NULL, death_error = NULL, error_group = NULL
FROM call WHERE job.seq = ?2 RETURNING id
"""
_DROP = _DELETE.format(f"seq = ANY(?) AND +state = {DEAD}")

_HOLD_FOR_MOVE = f"""
UPDATE dibs_states SET {MARK_FOR_MOVE}
WHERE seq = ANY(ARRAY(SELECT seq FROM dibs_states WHERE seq = ANY(?) AND state <> {RUNNING} FOR UPDATE SKIP LOCKED))
"""
_MOVING = f"""
SELECT {MOVING} FROM unnest(CAST(?2 AS bigint[])) AS wanted,
    LATERAL (SELECT * FROM dibs_jobs WHERE seq = wanted LIMIT 1) AS found
WHERE receipt >> {rows.STATE_BITS} = ?1
"""
_IS_MOVING = f"seq = ANY(?) AND receipt < {1 << CLAIM_BITS}"
_RETURN_FROM_MOVE = f"""
UPDATE dibs_states AS job SET state = receipt & 3, {_GIVEN_BACK} WHERE {_IS_MOVING} RETURNING {_ID_AND_QUEUE}
"""
_DELETE_MOVED = _DELETE.format(_IS_MOVING)

# Served by dibs_over, in its order.
_FORGETTABLE = """
SELECT 1 FROM dibs_finished WHERE state = ? AND ended + keep >= ? AND ended + keep < ? ORDER BY ended + keep LIMIT 1
"""
_PRUNE = "SELECT cardinality(ids), last FROM dibs_prune(?, ?, ?, ?)"
_FORGET = "SELECT dibs_forget(?)"
_APPEND = "SELECT dibs_append(?, ?, ?, ?)"
#: A statement gets no further entry of a journal once it has so many bytes.
_APPEND_BYTES = 8 * 1024 * 1024
#: A worker sends these all the time.
FREQUENT = _PEEK, _CLAIM, _CLAIM_MANY, _SETTLE, _SETTLE_MANY, _FINISH, _FORGETTABLE, _FORGET
# Served by dibs_minutes_in_order.
_MERGE_MINUTE = """
WITH gone AS (
    DELETE FROM dibs_minutes WHERE ctid = ANY(ARRAY(
        SELECT ctid FROM dibs_minutes WHERE minute = ? AND depth IS NULL FOR UPDATE SKIP LOCKED))
    RETURNING *)
INSERT INTO dibs_minutes (minute, queue, done, retried, dead, cancelled, runs, ran, waits, waited, longest)
SELECT minute, queue, sum(done), sum(retried), sum(dead), sum(cancelled), sum(runs), sum(ran), sum(waits),
       sum(waited), max(longest)
FROM gone GROUP BY minute, queue
"""


class _Claim(NamedTuple):
    queue: str
    receipt: int
    limit: int


class _Sent(NamedTuple):
    cursor: Cursor
    #: The claim's share of `claimed_rows.MOST_BYTES`.
    most_bytes: int
    #: It returns a row for each job, and no groups.
    is_few: bool


class PostgresJobTable(JobTable):
    """Belongs to one connection, because it remembers where that connection's scans may start. See `JobTable`."""

    faults = (Refused,)
    is_remote = True
    rescheduling = {change: _RESCHEDULE.format(condition) for change, condition in RESCHEDULABLE.items()}  # noqa: RUF012

    def __init__(self, clock: ServerClock) -> None:
        self._clock = clock
        gate = PostgresGateTable(clock)
        self.gate, self._snapshots = gate, gate.snapshots
        #: `gate`, with the members that only this engine has.
        self.own_gate = gate
        self._bookmarks: dict[str, str] = {}
        #: For each state, the time before which no finished job is left to prune.
        self._pruned: dict[int, int] = dict.fromkeys((CANCELLED, DONE), _EARLIEST)
        self._expiry = time.monotonic() + BOOKMARKS_LAST
        self._sent: dict[_Claim, _Sent] = {}
        #: `QueueHead.has_pauses`, as the last claim saw it.
        self.has_pauses = 0
        #: No transaction was writing during the last `peek`, so none that has left out its notification is open.
        self.was_alone = False
        #: The minute of the last outcomes, and the queues that have had any in it.
        self._minute = 0
        self._tallied: set[str] = set()

    @property
    def skew(self) -> int:
        return self._clock.skew

    def lock(self, connection: Connection, keys: Iterable[str]) -> None:
        if numbers := set(map(_lock_number, keys)):
            connection.execute(_LOCK, (sorted(numbers),))

    def try_lock(self, connection: Connection, key: str) -> bool:
        return bool(connection.execute(_TRY_LOCK, (_lock_number(key),)).fetchone()[0])

    def lock_jobs(self, connection: Connection, ids: Collection[str]) -> Collection[str]:
        timeouts.extend(connection, len(ids))
        return set(connection.execute(_LOCK_JOBS, (list(ids),)).fetchone()[0])

    def lock_flows(self, connection: Connection, flows: Collection[str] | None) -> None:
        """See `JobTable.lock_flows`. The order of locks is: a worker's row, flows, and then all others."""
        if flows is None:
            connection.execute(_LOCK, ([ALL_FLOWS],))
        elif flows:
            connection.execute(_SHARE_LOCK, (ALL_FLOWS,))
            connection.execute(_LOCK, (sorted({_lock_number(flow, _FLOW_LOCKS) for flow in flows}),))

    def try_lock_flow(self, connection: Connection, flow: str) -> bool:
        connection.execute(_SHARE_LOCK, (ALL_FLOWS,))
        return bool(connection.execute(_TRY_LOCK, (_lock_number(flow, _FLOW_LOCKS),)).fetchone()[0])

    def is_duplicate(self, fault: Exception) -> bool:
        return isinstance(fault, Refused) and fault.sqlstate == "23505"

    def find_taken(self, connection: Connection, ids: Sequence[str]) -> set[str]:
        return {job_id for (job_id,) in connection.execute(_TAKEN, (ids,))}

    def insert(self, connection: Connection, jobs: Iterable[rows.JobRow]) -> None:
        """See `JobTable.insert`. A fault is raised when the statement is sent, and aborts the transaction."""
        connection.executemany(_INSERT, zip(enqueueing.batches(enqueueing.row_values(jobs, self.skew))))

    def insert_fast(self, connection: Connection, fast_rows: Iterable[rows.Alike]) -> None:
        connection.executemany(_INSERT, zip(enqueueing.batches(enqueueing.fast_values(fast_rows, self.skew))))

    def store_bodies(self, connection: Connection, messages: Iterable[Message]) -> None:
        if large := [(each.id, each.body) for each in messages if rows.is_apart(each)]:
            connection.executemany(_INSERT_BODY, large)

    def peek(self, connection: Connection, queues_json: str) -> list[QueueHead]:
        return self.read_heads(self.send_peek(connection, json.loads(queues_json)))

    def send_peek(self, connection: Connection, queues: Sequence[str]) -> Cursor:
        """Send a `peek` with the next statement."""
        self._expire_bookmarks()
        values = queues, [*map(self._bookmarks.get, queues)], [*map(self._snapshots.seen, queues)]
        return connection.execute(_PEEK, values)

    def read_heads(self, found: Cursor) -> list[QueueHead]:
        """Return the result of `send_peek`."""
        heads = []
        for queue, has_ready, due, bookmark, has_news, has_pauses, is_alone in found:
            self._bookmarks[queue], self.was_alone = bookmark, is_alone
            heads.append(QueueHead(queue, has_ready, due, self._snapshots.has_parked(queue, has_news), has_pauses))
        return heads

    def promote(self, connection: Connection, queue: str, limit: int) -> None:
        """Do nothing: each claim makes the due jobs of its queue ready."""

    def claim_next(self, connection: Connection, queue: str, receipt: int, limit: int, *, among: int = 1) -> None:
        """Send a claim with the next statement. `claim` with the same arguments then needs no round trip.

        Args:
            among: the number of claims that are sent together. They share the bound in bytes.
        """
        self._expire_bookmarks()
        most_bytes, is_few = claimed_rows.MOST_BYTES // among, limit <= -(-claimed_rows.FEW_JOBS // among)
        values = queue, limit, receipt, self.now(), self._bookmarks.get(queue), most_bytes
        cursor = connection.execute(_CLAIM if is_few else _CLAIM_MANY, values)
        self._sent[_Claim(queue, receipt, limit)] = _Sent(cursor, most_bytes, is_few)

    def claim(self, connection: Connection, queue: str, receipt: int, limit: int) -> claimed_rows.Claim:
        """See `JobTable.claim`. It needs no transaction. A worker without a row gets SQLSTATE P0002."""
        if (claim := _Claim(queue, receipt, limit)) not in self._sent:
            self.claim_next(connection, *claim)
        cursor, most_bytes, is_few = self._sent.pop(claim)
        *found, last = cursor.fetchall()
        if is_few:
            self._bookmarks[queue], self.has_pauses, total_bytes = last[:3]
            groups = claimed_rows.to_groups(starmap(rows.ClaimedRow, found))
        else:
            total_bytes, self._bookmarks[queue], self.has_pauses = last[-3:]
            groups = [claimed_rows.ClaimedGroup(*row[:-3]) for row in found]
        if skew := self.skew:
            groups = [claimed_rows.shift(group, -skew) for group in groups]
        return claimed_rows.Claim(groups, total_bytes > most_bytes)

    def restart(self, connection: Connection, receipt: Receipt, started: int) -> None:
        connection.execute(_RESTART, (started + self.skew, *receipt))

    def set_held_headers(self, connection: Connection, jobs: Mapping[Receipt, rows.JobRow]) -> None:
        """See `JobTable.set_held_headers`. It needs no transaction, and like a settle it is not synced."""
        seqs, receipts = zip(*jobs, strict=True)
        connection.execute(_SET_HELD_HEADERS, (seqs, receipts, [row.headers for row in jobs.values()]))

    def append(self, connection: Connection, entries: Sequence[tuple[Delivery, bytes]]) -> None:
        """See `JobTable.append`. It needs no transaction."""
        for batch in in_batches(entries, _APPEND_BYTES):
            given = [(delivery.message.id, *delivery.receipt, entry) for delivery, entry in batch]
            connection.execute(_APPEND, list(zip(*given, strict=True)))

    def find_held(self, connection: Connection, receipts: Collection[Receipt]) -> set[Receipt]:
        return set(connection.execute(_HELD, ([seq for seq, _ in receipts],))).intersection(receipts)

    def settle(self, connection: Connection, settlement: Settlement) -> bool:
        """See `JobTable.settle`. Jobs that are only done take one statement, which needs no transaction."""
        if not settlement.count:
            return True
        is_one_done = settlement.count == 1 and settlement.finished.seqs
        if not (_finish_one if is_one_done else _settle_batch)(connection, settlement):
            return False
        settlement.may_have_cancels = len(settlement.finished.seqs) < settlement.count
        if settlement.emptied:
            connection.execute(_EMPTY, ([delivery.receipt[0] for delivery in settlement.emptied],))
        if settlement.large:
            connection.execute(_DROP_BODIES, (settlement.large,))
        if settlement.buried:
            connection.executemany(_BURY, settlement.buried)
        if settlement.released:
            self._give_back(connection, _REQUEUE, *zip(*settlement.released, strict=True), 0)
        return True

    def tally(self, connection: Connection, sums: MinuteSums) -> list[Begun]:
        """See `JobTable.tally`. `settle` has stored the sums, so this only merges the rows of a past minute."""
        begun = []
        for minute, queue, _ in sums.rows():
            if minute != self._minute:
                if self._minute:
                    connection.execute(_MERGE_MINUTE, (self._minute,))
                self._minute, self._tallied = minute, set()
            if queue not in self._tallied:
                self._tallied.add(queue)
                begun.append(Begun(minute, queue))
        return begun

    def requeue(self, connection: Connection, receipts: Collection[Receipt], *, has_died: bool) -> dict[str, str]:
        if not receipts:
            return {}
        return dict(self._give_back(connection, _REQUEUE, *zip(*receipts, strict=True), int(has_died)))

    def requeue_worker(self, connection: Connection, worker: int, most: int, *, has_died: bool) -> dict[str, str]:
        return dict(self._give_back(connection, _REQUEUE_WORKER, int(has_died), *receipts_of(worker), most))

    def _give_back(self, connection: Connection, statement: str, *values: object) -> Cursor:
        return connection.execute(statement, (json.dumps(self._bookmarks), *values))

    def take_pending(self, connection: Connection, ids: Collection[str]) -> list[rows.JobRow]:
        timeouts.extend(connection, len(ids))
        return [rows.shift(rows.JobRow(*row), -self.skew) for row in connection.execute(_TAKE_PENDING, (list(ids),))]

    def hold(self, connection: Connection, ids: Collection[str]) -> dict[str, Receipt]:
        return {job_id: (seq, 0) for job_id, seq in connection.execute(_HOLD_NEW, (list(ids),))}

    def cancel_requested(self, connection: Connection) -> list[Removed]:
        return list(starmap(Removed, connection.execute(_CANCEL, (self.now(), PRIVATE_NOTE))))

    def purge(
        self, connection: Connection, queue: str, state: PurgeState, most: int, cutoff: Cutoff
    ) -> list[Removed]:
        """See `JobTable.purge`. It skips the jobs that another transaction is changing."""
        purged: list[Removed] = []
        for statement in _PURGE[state]:
            if len(purged) < most:
                values = {"queue": queue, "now": self.now(), "most": most - len(purged), **cutoff._asdict()}
                purged += starmap(Removed, connection.execute(statement, values))
        return purged

    def set_headers(self, connection: Connection, jobs: Mapping[int, rows.JobRow]) -> None:
        headers, properties = [row.headers for row in jobs.values()], [row.properties for row in jobs.values()]
        connection.execute(_SET_HEADERS, (list(jobs), headers, properties))

    def unpark(self, connection: Connection, jobs: Mapping[int, rows.JobRow]) -> None:
        dues = [row.due and row.due + self.skew for row in jobs.values()]
        connection.execute(_UNPARK, (list(jobs), [row.state for row in jobs.values()], dues))

    def replay(self, connection: Connection, places: Iterable[Place]) -> list[str]:
        now = self.now()
        return [job_id for (job_id,) in connection.executemany(_REPLAY, [(now, seq) for seq, _ in places])]

    def drop(self, connection: Connection, places: Iterable[Place]) -> list[str]:
        return [Removed(*row).id for row in connection.execute(_DROP, ([seq for seq, _ in places],))]

    def hold_for_move(self, connection: Connection, seqs: Sequence[int], mark: int) -> list[rows.MovingRow]:
        connection.execute(_HOLD_FOR_MOVE, (mark, list(seqs)))
        return [
            rows.shift(rows.MovingRow(*row), -self.skew) for row in connection.execute(_MOVING, (mark, list(seqs)))
        ]

    def return_from_move(self, connection: Connection, seqs: Collection[int]) -> dict[str, str]:
        return dict(connection.execute(_RETURN_FROM_MOVE, (list(seqs),)))

    def delete_moved(self, connection: Connection, seqs: Sequence[int]) -> list[Removed]:
        return list(starmap(Removed, connection.execute(_DELETE_MOVED, (list(seqs),))))

    def has_forgettable(self, connection: Connection) -> bool:
        self._expire_bookmarks()
        now = self.now()
        found = {
            state: connection.execute(_FORGETTABLE, (state, first, now)) for state, first in self._pruned.items()
        }
        clean = [state for state, cursor in found.items() if cursor.fetchone() is None]
        self._pruned |= dict.fromkeys(clean, now - _LATE)
        return len(clean) < len(found)

    def prune(self, connection: Connection, most: int) -> int:
        now, total = self.now(), 0
        for state, first in self._pruned.items():
            count, last = connection.execute(_PRUNE, (state, first, now, most - total)).fetchone()
            total += count
            if count:
                self._pruned[state] = max(first, min(last, now - _LATE))
        return total

    def forget(self, connection: Connection, ids: Collection[str]) -> None:
        connection.execute(_FORGET, (list(ids),))

    def _expire_bookmarks(self) -> None:
        if (now := time.monotonic()) > self._expiry:
            self._expiry = now + BOOKMARKS_LAST
            self._bookmarks.clear()
            self._pruned = dict.fromkeys(self._pruned, _EARLIEST)


def _finish_one(connection: Connection, settlement: Settlement) -> bool:
    """Do as `_settle_batch` for one job that is done and kept, without the cost of arrays."""
    ((minute, _, sums),) = settlement.sums.rows()
    (seq,), (receipt,), (started,), (ended,), (note,), (result,) = astuple(settlement.finished)
    own = started, ended, settlement.worker, note, result, seq, receipt
    values = *own, minute, sums.runs, sums.ran, sums.waits, sums.waited
    return bool(connection.execute(_FINISH, values).fetchone()[0])


def _settle_batch(connection: Connection, settlement: Settlement) -> bool:
    """Check the receipts, and store the sums and the jobs that leave. False: a job is lost, and nothing changed."""
    done = settlement.finished
    columns: list[list[Any]] = [
        *(done.seqs, done.receipts, [DONE] * len(done.seqs)),
        *(done.starts, done.ends, done.notes, done.results),
    ]
    staying = [*settlement.released, *(each[-2:] for each in settlement.buried)]
    others = [
        *[
            (seq, receipt, CANCELLED, started, ended, note, None)
            for started, ended, _, note, seq, receipt in settlement.cancelled
        ],
        *[(*receipt, _DELETED, None, None, None, None) for receipt in settlement.removed],
        *[(*receipt, None, None, None, None, None) for receipt in staying],
    ]
    if others:
        columns = [[*column, *more] for column, more in zip(columns, zip(*others, strict=True), strict=True)]
    if len(set(columns[0])) < settlement.count:
        return False
    sums = list(settlement.sums.rows())
    counters = [counter for _, _, each in sums for counter in astuple(each)]
    values = *columns, settlement.worker, sums[0][0] if sums else 0, [queue for _, queue, _ in sums], counters
    statement = _SETTLE if settlement.count < _MANY_OUTCOMES else _SETTLE_MANY
    return bool(connection.execute(statement, values).fetchone()[0])


def _lock_number(key: str, locks: range = _LOCKS) -> int:
    return locks[zlib.crc32(key.encode(errors="replace")) % len(locks)]
