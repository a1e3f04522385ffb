"""A worker's share in running the schedules. There is no leader: a tick and its job are one write transaction."""

from __future__ import annotations

import itertools
import math
import sqlite3
from collections.abc import Collection
from contextlib import suppress

import msgspec

from dibs.brokers import schedules
from dibs.brokers.sqlite import rows
from dibs.brokers.sqlite.gate import parking
from dibs.brokers.sqlite.group_commit import ADD_QUEUE
from dibs.brokers.sqlite.liveness import Liveness, Worker, examine
from dibs.brokers.sqlite.notifier import IdleWorkers
from dibs.brokers.sqlite.schedule_table import ScheduleTable
from dibs.brokers.sqlite.store import Store
from dibs.brokers.tables import queries
from dibs.errors import BrokerError
from dibs.ledger.job_info import JobInfo
from dibs.model.merging import HeaderWarnings
from dibs.model.message import Message, now_ms
from dibs.schedules.members import Member

#: Seconds between two checks for other processes' changes. The first tick after a `put` can be this late.
_POLL = 0.9
#: Schedules per transaction, which then takes about 20 ms.
_BATCH = 200

_JOIN = "UPDATE dibs_workers SET schedules_namespace = ?, schedules = ? WHERE id = ?"
_MEMBERS = """
SELECT schedules, id, host, pid, boot, lock, queues, slot FROM dibs_workers WHERE schedules_namespace = ? ORDER BY id
"""
# Served by dibs_schedules_wake and dibs_schedules_rewind. The last id also reveals a worker that came and went.
_PEEK = """
SELECT (SELECT min(wake) FROM dibs_schedules WHERE namespace = ?1),
       (SELECT max(rewind) FROM dibs_schedules WHERE namespace = ?1),
       CASE WHEN EXISTS (SELECT 1 FROM dibs_schedules WHERE namespace = ?1) THEN
           (SELECT group_concat(id || ':' || (schedules_namespace IS ?1)) FROM dibs_workers)
           || '/' || (SELECT seq FROM sqlite_sequence WHERE name = 'dibs_workers') END
"""
# Served by the index of the ids.
_QUEUE_OF = "SELECT queue FROM dibs_jobs WHERE id = ?"


class SqliteScheduler:
    """See `Scheduler`. It uses the connection and the row of its consumer."""

    def __init__(
        self,
        store: Store,
        connection: sqlite3.Connection,
        board: IdleWorkers,
        member: Member,
        *,
        worker: int,
        prefix: str,
    ) -> None:
        self.is_caught_up = False
        self._store = store
        self._connection = connection
        self._board = board
        self._member = member
        self._worker = worker
        self._prefix = prefix
        self._header_warnings = HeaderWarnings()
        self._has_joined = False
        self._members: list[Member] = []
        #: The ids of the workers that the declared schedules were last compared with.
        self._member_ids: str | None = None
        #: The queue of each job of the current transaction.
        self._enqueued: list[str] = []

    def poll(self) -> float:
        """Handle one batch of due schedules, and return the seconds until the next call."""
        wake, member_ids = self._peek()
        if not self._has_joined or wake <= now_ms() or member_ids != self._member_ids:
            self._step()
            wake, _ = self._peek()
        now = now_ms()
        self.is_caught_up = wake > min(now, self._member.started)
        return max(0.0, min(_POLL, (wake - now) / 1000))

    def close(self) -> None:
        """Withdraw the worker's declarations. If that fails, they end with the consumer."""
        if self._has_joined and self._member.declared:
            with suppress(BrokerError), self._store.write(self._connection):
                self._connection.execute(_JOIN, (None, None, self._worker))
        self._has_joined = False

    def find_jobs(self, ids: Collection[str]) -> dict[str, JobInfo]:
        """See `Jobs.find_jobs`."""
        return {job.id: job for job in queries.find(self._connection, ids, prefix=self._prefix)}

    def enqueue(self, job: Message) -> str | None:
        """See `Jobs.enqueue`. Ids are unique per file, so one that another namespace uses gets a number."""
        queue, job_id = self._prefix + job.queue, job.id
        for number in itertools.count(2):
            if (taken := self._connection.execute(_QUEUE_OF, (job_id,)).fetchone()) is None:
                break
            if taken == (queue,):
                return job_id
            job_id = f"{job.id}.{number}"
        job = msgspec.structs.replace(job, id=job_id)
        self._connection.execute(ADD_QUEUE, (queue,))
        rows.insert(self._connection, [rows.to_row(job, self._prefix)])
        self._enqueued.append(queue)
        if merged := parking.admit(self._connection, [job]):
            self._header_warnings.log(merged.dropped)
            return None
        rows.store_bodies(self._connection, [job])
        rows.store_tags(self._connection, [job])
        return job_id

    def _peek(self) -> tuple[float, str | None]:
        """Return when the next schedule is due, and a text that changes with the workers if there are schedules."""
        with self._store.read():
            wake, rewind, member_ids = self._connection.execute(_PEEK, (self._prefix,)).fetchone()
        return 0 if (rewind or 0) > now_ms() else math.inf if wake is None else wake, member_ids

    def _step(self) -> None:
        self._enqueued = []
        with self._store.write(self._connection, size=_BATCH * 256):
            if not self._has_joined:
                self._connection.execute(_JOIN, (self._prefix, msgspec.json.encode(self._member), self._worker))
            table, now, (_, member_ids) = ScheduleTable(self._connection, self._prefix), now_ms(), self._peek()
            if not self._has_joined or member_ids != self._member_ids:
                self._members = self._live_members()
                schedules.follow_members(table, table.all(only_declared=True), self._members, now)
            if due := table.due(now, _BATCH):
                schedules.tick(table, self, due, self._members, now)
        self._has_joined, self._member_ids = True, member_ids
        if self._enqueued:
            self._board.wake(self._enqueued, len(self._enqueued))

    def _live_members(self) -> list[Member]:
        members = []
        for data, *row in self._connection.execute(_MEMBERS, (self._prefix,)).fetchall():
            with examine(self._store.directory, Worker(*row)) as standing:
                if standing is not Liveness.DEAD:
                    members.append(msgspec.json.decode(data, type=Member))
        return members
