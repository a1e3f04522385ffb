"""Tells an error that passes from one that lasts, and what may cure it. A worker's health checks follow from that.

faults.fail("outcomes", error)  # after each failed attempt
faults.succeed("outcomes")
faults.lasting()  # None, or why this worker does not get on
"""

import threading
import time
from collections import deque
from collections.abc import Hashable, Sequence
from typing import NamedTuple

from dibs.errors import BrokerBusy, BrokerError, BrokerUnavailable, DibsError, StoreUnusable
from dibs.model.message import Delivery
from dibs.outcome import Dead
lazy from dibs.model.deaths import DeathHandler

#: Seconds for which a step must keep failing. A restart of a server usually takes less.
LASTS_AFTER = 15.0
#: Seconds without a failure after which a success counts. An attempt may succeed only because it had no work.
OVER_AFTER = 5.0
#: The key of a lasting error in `WorkerInfo.errors`.
STORAGE = "storage"


class Rejected(BrokerError):
    """The values of a write may have caused its failure, so the broker may accept other writes."""

    #: The server's load may have caused it too, so it counts only once it has lasted.
    may_pass = False


class BadWrite(Rejected, StoreUnusable):
    """A write broke a constraint or a limit of the database."""


class OutOfSpace(StoreUnusable):
    """The database's disk is full."""


class WorkersUnknown(BrokerError):
    """This server knows the jobs, but not which workers are alive."""


class Fault(NamedTuple):
    """An error that has lasted."""

    cause: str
    #: False for an outage, a lock, an alarm or a full disk. A restart would only repeat jobs then.
    calls_for_restart: bool


class _Streak(NamedTuple):
    """The failures of one step. Times are monotonic."""

    #: Not the error itself. Its traceback may keep a cursor open, whose old snapshot makes SQLite refuse all writes.
    cause: str
    is_rejection: bool
    first: float
    last: float
    #: Since when the errors have called for a restart; None if the last one does not.
    restart_since: float | None
    #: The first success after the last failure.
    success: float | None = None

    def is_over(self, now: float) -> bool:
        return self.success is not None and now - self.success >= OVER_AFTER

    def has_lasted(self, since: float | None, now: float) -> bool:
        return since is not None and (now if self.success is None else self.last) - since >= LASTS_AFTER


class Faults:
    """The failing steps of one consumer, and the jobs that it has buried because of them. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._streaks: dict[Hashable, _Streak] = {}
        #: Whether `lasting` may change without a call of `fail`. Without that, `succeed` does nothing.
        self.has_any = False
        #: Set by the caller, so that a burial includes the jobs of `on_dead`.
        self.on_dead: Sequence[DeathHandler] = ()
        #: The stored deaths that replaced rejected outcomes. The caller removes and logs them.
        self.buried: deque[tuple[Delivery, Dead]] = deque()

    def fail(self, step: Hashable, error: DibsError) -> None:
        """Record a failed attempt. The step counts as failing until `succeed`."""
        now = time.monotonic()
        with self._lock:
            earlier = self._streaks.get(step)
            streak = _Streak(str(error), isinstance(error, Rejected), now, now, None if _is_external(error) else now)
            if earlier is not None and not earlier.is_over(now):
                streak = streak._replace(first=earlier.first)
                if streak.restart_since is not None and earlier.restart_since is not None:
                    streak = streak._replace(restart_since=earlier.restart_since)
            self._streaks[step], self.has_any = streak, True

    def succeed(self, step: Hashable) -> None:
        """Record a successful attempt."""
        if step in self._streaks:
            with self._lock:
                streak = self._streaks.get(step)
                if streak is not None and streak.success is None:
                    self._streaks[step] = streak._replace(success=time.monotonic())

    @property
    def has_rejection(self) -> bool:
        """Whether a write that was rejected will be tried again."""
        with self._lock:
            return any(each.success is None and each.is_rejection for each in self._streaks.values())

    def lasting(self) -> Fault | None:
        """Return the gravest error that has lasted, if there is one."""
        if not self._streaks:
            return None
        now = time.monotonic()
        with self._lock:
            self._streaks = {step: streak for step, streak in self._streaks.items() if not streak.is_over(now)}
            self.has_any = bool(self._streaks)
            found = [
                Fault(streak.cause, streak.has_lasted(streak.restart_since, now))
                for streak in self._streaks.values()
                if streak.has_lasted(streak.first, now)
            ]
        return max(found, key=lambda fault: fault.calls_for_restart, default=None)


def _is_external(error: DibsError) -> bool:
    return isinstance(error, BrokerUnavailable | BrokerBusy | OutOfSpace) and not isinstance(error, Rejected)
