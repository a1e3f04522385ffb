"""The runs of one executor that must end by some time: those with a time limit, and the cancelled ones.

`watchdog.py` kills an executor that misses a deadline. Times are from `time.monotonic()`.
"""

import math
from collections.abc import Callable, Collection

from dibs.ledger.stack import StackFrame
from dibs.worker.frames import CancelRuns, TimerStarted
from dibs.worker.supervisor.executors.link import Link

#: Seconds between two signals to an executor that must read its cancel requests.
_WAKE_INTERVAL = 1.0


class TimeLimits:
    """The runs that have a time limit, by run number."""

    def __init__(self) -> None:
        #: The time by which each run must have ended or been reported as overdue.
        self.deadlines: dict[int, tuple[float, TimerStarted]] = {}
        self._next_deadline = math.inf
        #: The runs that ignore their time limit.
        self.overdue: set[int] = set()
        #: The stacks of the runs that ignore their time limit. Empty while a stack is unknown.
        self.stacks: dict[int, list[StackFrame]] = {}

    def start(self, began: TimerStarted, deadline: float) -> None:
        """Record the time by which a run must have ended or been reported as overdue."""
        self.deadlines[began.number] = deadline, began
        self._next_deadline = min(self._next_deadline, deadline)

    def next_deadline(self, now: float) -> float:
        """Return a time before which no deadline passes, apart from those of overdue runs.

        The runs are searched only when that time has come, because there may be thousands.
        """
        if now >= self._next_deadline:
            times = (deadline for number, (deadline, _) in self.deadlines.items() if number not in self.overdue)
            self._next_deadline = min(times, default=math.inf)
        return self._next_deadline

    def find_unreported(self, now: float) -> set[int]:
        """Return the runs whose deadline has passed, and that the executor has not reported as overdue."""
        return {number for number, (deadline, _) in self.deadlines.items() if now >= deadline} - self.overdue

    def mark_overdue(self, number: int) -> None:
        """Record that a run ignores its time limit."""
        self.overdue.add(number)

    def keep_stack(self, number: int, frames: list[StackFrame]) -> None:
        """Record the stack of a run that ignores its time limit."""
        self.stacks[number] = frames

    def end(self, number: int) -> None:
        """Forget a run, if it has a time limit."""
        self.deadlines.pop(number, None)
        self.overdue.discard(number)
        self.stacks.pop(number, None)


class Cancels:
    """The runs that must be cancelled, by run number. `signal` makes the executor read its socket."""

    def __init__(self, link: Link, signal: Callable[[], None]) -> None:
        self._link = link
        self._signal = signal
        #: The time by which each run must have ended.
        self.deadlines: dict[int, float] = {}
        #: See `CancelRuns.stopped`.
        self.stopped: set[int] = set()
        self._wake_at = 0.0

    def request(self, numbers: Collection[int], deadline: float, *, is_stop: bool = False) -> None:
        """Cancel these runs. They must have ended by `deadline`."""
        self.deadlines |= dict.fromkeys(numbers, deadline)
        if is_stop:
            self.stopped.update(numbers)
        self._link.post(CancelRuns(list(self.deadlines), list(self.stopped)))
        self._wake_at = 0.0

    @property
    def wake_at(self) -> float:
        """The time of the next signal to read cancel requests. Infinite while the outbox has unsent frames."""
        return math.inf if self._link.has_unsent else self._wake_at

    def wake(self, now: float) -> None:
        """Signal the executor if that is due, because all its threads may be running functions.

        The signal is repeated, since one may arrive when the executor cannot read.
        """
        if now >= self.wake_at:
            self._wake_at = now + _WAKE_INTERVAL
            self._signal()

    def is_ignored(self, now: float) -> bool:
        """Return whether a cancelled run has missed its deadline."""
        return any(now >= deadline for deadline in self.deadlines.values())

    def end(self, number: int) -> None:
        """Forget a run, if it is cancelled."""
        self.deadlines.pop(number, None)
        self.stopped.discard(number)
