"""Replaces executors that exceed their limits, and kills those that ignore a time limit or a cancellation."""

from __future__ import annotations

import logging
import time

from dibs.outcome import Cancelled
from dibs.worker.child import Child
from dibs.worker.crashes import judge_overtime
from dibs.worker.frames import TimerStarted
from dibs.worker.options import TIMEOUT_PATIENCE, WorkerOptions

log = logging.getLogger("dibs.worker")

#: Seconds between two checks of the executors' memory.
_INTERVAL = 0.25
#: Seconds that an executor has to report an overdue run. After that, a job must be holding the GIL.
_SILENCE = 2.0


class Watchdog:
    """Checks the memory, the job count and the deadlines of each executor."""

    def __init__(self, options: WorkerOptions) -> None:
        self._max_bytes = options.max_memory * 1_000_000 if options.max_memory else None
        self._max_jobs = options.max_jobs
        self._looked = 0.0
        self._is_stale = False

    def note_end(self, child: Child) -> None:
        """Check an executor's limits after a job has ended."""
        self._is_stale = self._max_bytes is not None
        if self._max_jobs is not None and child.finished >= self._max_jobs:
            child.wear_out(f"{child.finished} jobs")

    def look(self, children: list[Child], now: float) -> None:
        """Check the executors' memory if a check is due."""
        if self._max_bytes is None or not self._is_stale or now - self._looked < _INTERVAL:
            return
        self._looked, self._is_stale = now, False
        for child in children:
            used = child.memory_bytes
            if used > self._max_bytes and child.finished:
                child.wear_out(f"{used / 1e6:.0f} MB in use")

    def patience(self, children: list[Child], now: float) -> float | None:
        """Return the seconds until the next check, or None if none is planned."""
        waits = [
            deadline - now
            for child in children
            if child.limited and child.verdicts is None
            for number, (deadline, _) in child.limited.items()
            if number not in child.overdue
        ]
        if self._is_stale:
            waits.append(self._looked + _INTERVAL - now)
        return max(0.0, min(waits)) if waits else None

    @staticmethod
    def begin(child: Child, began: TimerStarted) -> None:
        """Note that a run with a time limit has begun."""
        child.start_timer(began, time.monotonic() + began.timeout + TIMEOUT_PATIENCE + _SILENCE)

    @staticmethod
    def condemn(child: Child, now: float) -> bool:
        """Kill an executor if necessary, and tell whether it was killed.

        That happens if all its jobs ignore their time limits, if one blocks it beyond its limit, or if one ignores
        a cancellation. Its other jobs are requeued without losing an attempt.
        """
        if child.verdicts is not None or not (child.limited or child.cancelled):
            return False
        guilty = {number for number, (deadline, _) in child.limited.items() if now >= deadline} - child.overdue
        is_ignored = any(now >= deadline for deadline in child.cancelled.values())
        if not guilty and not is_ignored and not (child.overdue and child.overdue == set(child.running)):
            return False
        verdicts = {
            number: judge_overtime(child.running[number], child.limited[number][1], child.run_of(number))
            for number in guilty | child.overdue
        }
        verdicts |= {number: Cancelled(child.run_of(number)) for number in child.cancelled}
        what = "a cancellation" if is_ignored else "a time limit"
        log.warning("executor killed: it ignores %s pid=%d", what, child.pid)
        child.kill_with(verdicts)
        return True
