"""Kills executors that ignore a time limit or a cancellation."""

from __future__ import annotations

import logging
import time

from dibs.outcome import Cancelled
from dibs.worker.frames import TimerStarted
from dibs.worker.options import INTERRUPT_TIMEOUT
from dibs.worker.supervisor.crashes import judge_overtime
from dibs.worker.supervisor.executors.handle import Child

log = logging.getLogger("dibs.worker")

#: Seconds that an executor has to report an overdue run. After that, a job must be holding the GIL.
_SILENCE = 2.0


class Watchdog:
    """Checks the deadlines of each executor."""

    @staticmethod
    def timeout(child: Child, now: float) -> float | None:
        """Return the seconds until the next check of an executor's time limits, or None if it has been killed."""
        return child.time_limits.next_deadline(now) - now if child.verdicts is None else None

    @staticmethod
    def begin(child: Child, began: TimerStarted) -> None:
        """Record that a run with a time limit has begun."""
        if began.number in child.running:
            child.time_limits.start(began, time.monotonic() + began.timeout + INTERRUPT_TIMEOUT + _SILENCE)

    @staticmethod
    def condemn(child: Child, now: float) -> bool:
        """Kill an executor if necessary, and return whether it was killed.

        That happens if all its jobs ignore their time limits, if one blocks it beyond its limit, or if one ignores
        a cancellation. Its other jobs are requeued without losing an attempt.
        """
        limits, cancels = child.time_limits, child.cancels
        if child.verdicts is not None or not (limits.deadlines or cancels.deadlines):
            return False
        if not (cancels.deadlines or limits.overdue) and now < limits.next_deadline(now):
            return False
        guilty = limits.find_unreported(now)
        is_ignored = cancels.is_ignored(now)
        if not guilty and not is_ignored and not (limits.overdue and limits.overdue == set(child.running)):
            return False
        verdicts = {
            number: judge_overtime(
                child.running[number],
                limits.deadlines[number][1],
                child.run_of(number),
                limits.stacks.get(number, []),
            )
            for number in guilty | limits.overdue
        }
        verdicts |= {number: Cancelled(child.run_of(number)) for number in cancels.deadlines}
        what = "a cancellation" if is_ignored else "a time limit"
        log.warning("executor killed: it ignores %s pid=%d", what, child.process.pid)
        child.kill_with(verdicts)
        return True
