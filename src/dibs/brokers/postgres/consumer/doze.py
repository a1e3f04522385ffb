"""A worker that has had nothing to do for a while *dozes*: one statement, the *pulse*, replaces all its checks.

The pulse decides nothing. It only tells that the usual poll or the usual chores may find something: a job without a
notification, a tick, a result whose `keep` has ended, or a worker that has come, has gone or seems dead.

From then until its next job, the worker holds a second advisory lock as its *flag*, and it lowers that with a
notification. A worker without a flag may have jobs, so its watchers take their pulses as often as they would check it
when awake. A doze therefore does not delay the recovery of a job.
"""

import math
import time
from contextlib import suppress
from typing import NamedTuple

import msgspec

from dibs.brokers.postgres import wakeups
from dibs.brokers.postgres.consumer import lease, recovery
from dibs.brokers.postgres.consumer.worker_session import PULSE, PostgresWorkerSession
from dibs.errors import BrokerError

#: Seconds between two pulses. A job without a notification must still start within a second.
_PULSE_EVERY = 0.7
#: A worker is awake for these seconds before a tick or a delayed job is due. Two pulses fit into them.
NOTICE = 1.5
#: The heartbeats in a lease, at most. Others rely on a watcher whose last one is under a fifth of a lease old.
_BEATS = 7.5
#: Seconds between two turns for the chores that the pulse does not ask about. None of them is urgent.
_CHORES_EVERY = 60.0

_LOWER_FLAG = "SELECT pg_advisory_unlock(CAST(? AS bigint)), pg_notify('dibs', ?)"


class _Pulse(msgspec.Struct, array_like=True):
    snapshot: str
    has_jobs: bool
    has_chores: bool
    #: It changes with the next workers in the ring, and with their catalogs.
    neighbours: int
    watches_unflagged: bool
    has_raised_flag: bool


class Findings(NamedTuple):
    """What a pulse calls for."""

    poll: bool
    chores: bool


class Doze:
    """Belongs to one connection. It begins with the first `take_pulse`, which calls for everything."""

    def __init__(self, session: PostgresWorkerSession) -> None:
        self._session = session
        self._last: _Pulse | None = None
        #: The server's time of the last pulse, in ms since 1970.
        self._last_ms = 0
        lock = session.lease.identity.lock
        self._listens = lock is not None
        self._flag = ~lock if lock is not None and session.may_notify else None
        self.is_flagged = self.has_begun = False
        self._next_chores = 0.0
        self._next_pulse = -math.inf

    @property
    def next_pulse(self) -> float:
        """The monotonic time at which `take_pulse` is due."""
        return min(self._next_pulse, self._session.peer_news + lease.CHECK_EVERY)

    def take_pulse(self, prefix: str | None) -> Findings:
        """Ask what has changed since the last pulse. `prefix` is that of the schedules that the worker runs."""
        session, before, now, now_ms = self._session, self._last, time.monotonic(), self._session.jobs.now()
        times = now_ms if before is None else self._last_ms, now_ms, now_ms + round(NOTICE * 1000)
        watching = recovery.WATCHERS, None if self.is_flagged else self._flag, self._listens
        session.peer_news = math.inf
        with session.read():
            found = session.connection.execute(
                PULSE, (session.id, before and before.snapshot, *times, prefix, *watching)
            )
            if now >= session.lease.end - lease.LEASE * (1 - 1 / _BEATS):
                session.lease.renew(now)
        pulse = self._last = msgspec.json.decode(found.fetchone()[0], type=_Pulse)
        self._last_ms, self.has_begun = now_ms, True
        self.is_flagged |= pulse.has_raised_flag
        self._next_pulse = now + (lease.CHECK_EVERY if pulse.watches_unflagged else _PULSE_EVERY)
        if before is None or now >= self._next_chores:
            self._next_chores = now + _CHORES_EVERY
            return Findings(poll=True, chores=True)
        return Findings(pulse.has_jobs, pulse.has_chores or pulse.neighbours != before.neighbours)

    def end(self) -> None:
        """Let the next pulse begin a new doze."""
        self._last, self.has_begun, self._next_pulse = None, False, -math.inf

    def lower_flag(self) -> None:
        """Tell the watchers that this worker has a job. If that fails, they still check it with each pulse."""
        self.is_flagged = False
        with suppress(BrokerError), self._session.read():
            self._session.connection.execute(_LOWER_FLAG, (self._flag, wakeups.JOINED))
