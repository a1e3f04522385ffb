"""Kills executors that ignore a time limit or a cancellation, or in which a run's leftovers do not end."""

import logging
import time

from dibs.outcome import Outcome
from dibs.worker.frames import TimerStarted
from dibs.worker.options import INTERRUPT_TIMEOUT
from dibs.worker.supervisor.crashes import judge_cancel, judge_overtime
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.slots import Slots

log = logging.getLogger("dibs.worker")

#: Seconds that an executor has to report an overdue run. After that, a job must be holding the GIL.
_SILENCE = 2.0


class Watchdog:
    """Checks the deadlines of each executor."""

    def __init__(self, slots: Slots) -> None:
        self._slots = slots

    def timeout(self, now: float) -> float | None:
        """Return the seconds until the next check of a time limit, or None if there is none."""
        watched = [each for each in self._slots.executors if each.time_limits.deadlines and each.verdicts is None]
        return min((each.time_limits.next_deadline(now) - now for each in watched), default=None)

    def kill_overdue(self, now: float) -> None:
        """Kill the executors that have missed a deadline."""
        for executor in self._slots.executors:
            self.kill_if_overdue(executor, now)

    @staticmethod
    def begin(executor: ExecutorHandle, began: TimerStarted) -> None:
        """Record that a run with a time limit has begun."""
        if began.number in executor.running:
            executor.time_limits.start(began, time.monotonic() + began.timeout + INTERRUPT_TIMEOUT + _SILENCE)

    @classmethod
    def linger(cls, executor: ExecutorHandle, number: int, outcome: Outcome) -> None:
        """Record that a run waits for its leftovers. They get as long as a run whose time limit has just passed."""
        executor.mark_lingering(number, outcome)
        cls.begin(executor, TimerStarted(number, 0.0, None, "failed"))  # the run's own outcome counts

    @staticmethod
    def kill_if_overdue(executor: ExecutorHandle, now: float) -> bool:
        """Kill an executor if necessary, and return whether it was killed.

        That happens if all its jobs ignore their time limits, if one blocks it beyond its limit, or if one ignores
        a cancellation. Its other jobs are requeued without losing an attempt.
        """
        limits, cancels = executor.time_limits, executor.cancels
        if executor.verdicts is not None or not (limits.deadlines or cancels.deadlines):
            return False
        if not (cancels.deadlines or limits.overdue) and now < limits.next_deadline(now):
            return False
        guilty = limits.find_unreported(now)
        is_ignored = cancels.is_ignored(now)
        if not guilty and not is_ignored and not (limits.overdue and limits.overdue == set(executor.running)):
            return False
        verdicts = {
            number: judge_overtime(
                executor.running[number],
                limits.deadlines[number][1],
                executor.run_of(number),
                limits.stacks.get(number, []),
            )
            for number in guilty | limits.overdue
        }
        verdicts |= {number: judge_cancel(executor, number, executor.running[number]) for number in cancels.deadlines}
        cause = "it ignores a cancellation" if is_ignored else "it ignores a time limit"
        if verdicts.keys() <= executor.lingering.keys():
            cause = "a job's work does not end; start shared helpers in on_start"
        log.warning("executor killed: %s pid=%d", cause, executor.process.pid)
        executor.kill_with(verdicts)
        return True
