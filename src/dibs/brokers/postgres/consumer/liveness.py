"""Which workers are alive. A worker has a lease, and a lock that makes the usual case fast. Jobs have neither.

1. Each direct connection holds an advisory lock. A lock that is free twice in a row, and for as long as its worker
   needs to reconnect, means death. Behind a pooler a worker takes no lock, because the sessions are not its own.
2. A worker that has sent no heartbeat for a lease, by the server's clock, is dead.
3. After a restart of the server, a free lock proves nothing until its worker has connected again.
4. Only a steady worker judges. After reconnecting, it first waits for a lease. After a stall or its start, it waits
   as long before it judges leases. An outage therefore moves no job.
5. A recovery and the claims of its worker exclude each other, and a worker without a row cannot claim.
6. A worker that reconnects compares its jobs with the server's: see `thread.py`.
7. A worker watches only the next few in a ring, and looks past any that it cannot rely on to watch the rest.
"""

from __future__ import annotations

import logging
import math
import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec

from dibs.brokers.postgres import errors, wakeups
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.libpq.connection import Cursor, PostgresConnection
from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.postgres.tables.job_table import ALL_FLOWS
from dibs.brokers.sql import workers
from dibs.brokers.sql.transitions import transaction
from dibs.brokers.sql.workers import COLUMNS, Worker
from dibs.ledger.snapshot import WorkerInfo

_LOG = logging.getLogger("dibs.postgres")

#: Seconds without a heartbeat after which a worker is dead, and the heartbeats in that time.
LEASE, _BEATS = 15.0, 15
#: Seconds between two looks for dead workers.
_LOOK_EVERY = 0.2
#: How many reliable workers watch each one.
_WATCHERS = 2
#: A worker's lock may be free for this many times the duration of its last login.
_LOGINS = 3
#: The least seconds for that, by the login's source. A worker must ask an executor for settings. A function may have
#: answered from a cache, so its last call says nothing about the next.
_LEAST_GRACE = {"url": 0.0, "settings": 0.5, "function": 10.0}

# The functions are served by the primary keys.
_ATTACH = "SELECT dibs_attach_1(?, ?, ?, ?)"
_SET_GRACE = "UPDATE dibs_workers SET lock = ? WHERE id = ? AND boot = ?"
_RELOCK = "SELECT pg_try_advisory_lock(CAST(? AS bigint))"
_BEAT = "SELECT has_peers, has_cancels FROM dibs_beat_1(?, ?, ?)"
_SUSPECTS = "SELECT suspect, last_beat, grace FROM dibs_suspects_2(?, ?, ?, ?)"
#: These run every second, or more often.
FREQUENT = _BEAT, _SUSPECTS
_SEIZE = f"SELECT {COLUMNS} FROM dibs_workers WHERE id = ? FOR UPDATE SKIP LOCKED"  # noqa: S608 -- of constants
# A server that cannot send a frozen worker its jobs keeps that worker's row locked for ever. But one transaction on a
# large flow can outlast a lease. It may go on unless it is stuck in that way, or no worker could ever complete it.
_DISCONNECT = f"""
SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = current_user AND pid = ANY (ARRAY(
    SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1 AND mode = 'ExclusiveLock'
        AND CAST(classid AS bigint) << 32 | CAST(objid AS bigint) = (SELECT lock FROM dibs_session_1(?))))
AND (state = 'active' AND wait_event_type = 'Client' AND query_start < clock_timestamp() - make_interval(secs => ?)
     OR pid <> ALL (ARRAY(
        SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2 AND objid = {ALL_FLOWS} AND granted
            AND classid = CAST('dibs_meta'::regclass AS oid))))
"""  # noqa: S608 -- of constants
_OWN_ROW = "SELECT 1 FROM dibs_workers WHERE id = ? AND boot = ? FOR UPDATE"
_FORGET = "DELETE FROM dibs_sessions WHERE worker = ?"


#: A worker that seems dead, and its last heartbeat.
_Suspect = tuple[int, str | None]


@dataclass(frozen=True)
class Identity:
    """What a worker keeps from one connection to the next."""

    id: int
    token: str
    #: The advisory lock of its connection.
    lock: int | None = field(default=None, compare=False)


def connect(
    database: Database, earlier: Identity | None, *, lock_timeout: float
) -> tuple[PostgresConnection, int | None]:
    """Open a worker's connection, and choose its lock. The first round trip takes the earlier lock again.

    That fails if the server has not noticed the end of the earlier connection. The new one then needs another lock.
    """
    lock = None if earlier is None else earlier.lock
    attempts: list[Cursor] = []

    def relock(connection: PostgresConnection) -> None:
        attempts.append(connection.execute(_RELOCK, (lock,)))

    connection = database.connect(lock_timeout=lock_timeout, first=None if lock is None else relock)
    if connection.is_pooled:
        return connection, None
    return connection, lock if attempts and attempts[0].fetchone()[0] else secrets.randbits(63)


class Membership:
    """A worker's place among the others, for as long as one connection lasts.

    Args:
        earlier: the worker's identity on its last connection. It gets a new one if it was taken for dead.
        lock: from `connect`.
    """

    def __init__(
        self,
        database: Database,
        session: PostgresSession,
        queues: Sequence[str],
        earlier: Identity | None,
        lock: int | None,
    ) -> None:
        self._lock = lock
        self._database = database
        self._session = session
        self._connection = session.connection
        self._has_reconnected = earlier is not None
        self._began = time.monotonic()
        #: Until this monotonic time, no other worker can find that the lease has run out.
        self.lease_end = self._began + LEASE
        #: A running job may have a cancel request.
        self.has_cancels = True
        #: The status that the next heartbeat stores.
        self._status: bytes | None = None
        self._next_beat = self._next_look = 0.0
        #: The monotonic time from which each suspect counts as dead.
        self._suspects: dict[_Suspect, float] = {}
        #: None checks all workers.
        self._watchers: int | None = _WATCHERS
        attached = None if earlier is None else self._attach(earlier.id, earlier.token)
        self.identity = attached or self._register(queues)

    def timeout(self) -> float:
        """Return the seconds until `tend` has work."""
        return max(0.0, min(self._next_beat, self._next_look) - time.monotonic())

    def tend(self) -> bool:
        """Send a heartbeat and look for dead workers, if it is time. True: a dead worker was removed.

        Raises:
            ConnectionLost: also if the server no longer knows the worker or its connection.
        """
        now = time.monotonic()
        if now >= self._next_beat:
            self._beat(now)
        return now >= self._next_look and self._look()

    def renew_if_late(self) -> None:
        """End a long transaction with a heartbeat. Otherwise the worker is taken for dead as soon as it commits."""
        if (now := time.monotonic()) >= self.lease_end - LEASE / 2:
            self._beat(now)

    def recover_earlier_deaths(self) -> None:
        """Requeue the jobs of workers that died before this one began. A worker that only drains would miss them."""
        self._watchers = None
        self._beat(time.monotonic())
        self._look()
        earlier, last = set(self._suspects), max(self._suspects.values(), default=0.0)
        is_over = False
        while not is_over and earlier & self._suspects.keys():
            time.sleep(_LOOK_EVERY)
            is_over = time.monotonic() >= last
            self._beat(time.monotonic())
            self._look()
        self._watchers = _WATCHERS

    def expect_peer(self) -> None:
        """Look for dead workers from now on, without waiting for a heartbeat to find another worker."""
        self._next_look = min(self._next_look, time.monotonic() + _LOOK_EVERY)

    def publish(self, status: WorkerInfo) -> None:
        """Store a status with a heartbeat."""
        self._status = msgspec.json.encode(status)
        self._beat(time.monotonic())

    def leave(self) -> None:
        """Requeue the worker's jobs at no cost to them, and remove it."""
        with transaction(self._session) as changing:
            if self._connection.execute(_OWN_ROW, (self.identity.id, self.identity.token)).fetchone() is not None:
                changing.leave(self.identity.id)
                self._connection.execute(_FORGET, (self.identity.id,))

    def _register(self, queues: Sequence[str]) -> Identity:
        token = secrets.token_hex(8)
        with transaction(self._session) as changing:  # durable, so that a crash cannot give the id out again
            changing.add_queues(sorted(queues))
            worker, _ = workers.register(self._connection, queues, started=self._session.jobs.now(), boot=token)
        identity = self._attach(worker, token)
        if identity is None:
            raise errors.lost(self._database.location, "this worker was taken for dead while it started")
        return identity

    def _attach(self, worker: int, token: str) -> Identity | None:
        grace = min(_LOGINS * self._connection.login_seconds, LEASE / 3)
        grace = max(grace, _LEAST_GRACE[self._connection.login_source])
        with self._session.read():
            attached = self._connection.execute(_ATTACH, (worker, token, self._lock, LEASE))
            self._connection.execute(_SET_GRACE, (f"{grace:.3f}", worker, token))
            if self._lock is not None:
                self._connection.execute(wakeups.LISTEN)
            if self._database.may_notify:
                self._connection.execute(wakeups.TELL, (wakeups.JOINED,))
            return Identity(worker, token, self._lock) if attached.fetchone()[0] else None

    def _beat(self, now: float) -> None:
        with self._session.read():
            found = self._connection.execute(_BEAT, (self.identity.id, self.identity.token, self._status)).fetchone()
        if found is None:
            self._connection.close()
            raise errors.lost(self._database.location, "the server has restarted, or took this worker for dead")
        has_peers, has_cancels = found
        self.has_cancels |= has_cancels
        self._status, self._next_beat, self.lease_end = None, now + LEASE / _BEATS, now + LEASE
        self._next_look = min(self._next_look, now + _LOOK_EVERY) if has_peers else math.inf

    def _look(self) -> bool:
        """Recover the workers that still seem dead after their grace, without a sign of life in between."""
        asked = time.monotonic()
        graces = self._find_suspects()
        now = time.monotonic()
        dead = [each for each in graces if self._suspects.get(each, math.inf) <= asked]
        self._suspects = {each: self._suspects.get(each, now + grace) for each, grace in graces.items()}
        self._next_look = now + _LOOK_EVERY
        return sum(map(self._recover, dead)) > 0

    def _find_suspects(self) -> dict[_Suspect, float]:
        """Return the workers that seem dead, each with the seconds that it may take to return."""
        is_young = time.monotonic() < self._began + LEASE
        judges_locks, is_new = not (is_young and self._has_reconnected), is_young and not self._has_reconnected
        with self._session.read():
            found = self._connection.execute(_SUSPECTS, (self.identity.id, judges_locks, is_new, self._watchers))
            return {(worker, last_beat): float(grace or 0) for worker, last_beat, grace in found}

    def _recover(self, suspect: _Suspect) -> bool:
        with transaction(self._session) as changing:
            row = self._connection.execute(_SEIZE, (suspect[0],))
            if suspect not in self._find_suspects():
                return False
            if (found := row.fetchone()) is None:
                self._connection.execute(_DISCONNECT, (suspect[0], LEASE))
                return False
            worker = Worker(*found)
            departure = changing.recover(worker)
            self._connection.execute(_FORGET, (worker.id,))
        _LOG.warning(
            "A worker died; its jobs were requeued. worker=%d host=%s pid=%d jobs=%d",
            worker.id,
            worker.host,
            worker.pid,
            departure.requeued,
        )
        return True
