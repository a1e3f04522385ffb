"""Counts `unknown_task_limit` per task. Otherwise each job of a renamed task would block its ordered key that long.

The runner limits the wait of each job. This class outlives the executors, and ends the wait of all jobs together.
"""

from dataclasses import dataclass

from dibs.model.message import Message
from dibs.outcome import Dead, Outcome, RetryIn

#: The most tasks that are remembered. Any program can send any name.
_MOST_TASKS = 10_000


@dataclass(slots=True)
class _Period:
    """Its times are in ms since 1970."""

    #: None while no period runs.
    start: int | None = None
    #: The jobs that waited at this time have used up their period.
    last_end: int = 0
    #: When a worker last had the task.
    last_known: int = 0


class UnknownTasks:
    """The periods of the tasks that no live worker has. `limit` is in seconds."""

    def __init__(self, limit: float) -> None:
        self._limit_ms = round(limit * 1000)
        self._periods: dict[str, _Period] = {}
        self._known: frozenset[str] = frozenset()

    def set_known(self, tasks: frozenset[str], now: int) -> None:
        """Replace the tasks that other workers have."""
        for task in self._known - tasks:
            self._periods[task] = _Period(last_known=now)
        self._known = tasks

    def judge(self, delivered: Message, outcome: Outcome, now: int) -> Outcome:
        """Return the outcome, or a death in place of a retry if the job's task has been unknown for too long."""
        since = unknown_since(delivered, outcome)
        if since is None or delivered.task is None or delivered.task in self._known:
            return outcome
        if len(self._periods) >= _MOST_TASKS:
            self._periods.clear()
        period = self._periods.setdefault(delivered.task, _Period())
        arrived = min(since, max(delivered.enqueued or now, delivered.due or 0))
        self._end_if_over(period, now)
        if arrived > period.last_end:
            period.start = max(min(since, period.start or now), period.last_known)
            self._end_if_over(period, now)
        if arrived <= period.last_end and isinstance(outcome, RetryIn):
            return Dead("unknown-task", outcome.message.error or "")
        return outcome

    def _end_if_over(self, period: _Period, now: int) -> None:
        if period.start is not None and period.start + self._limit_ms <= now:
            period.last_end = period.start + self._limit_ms
            period.start = None


def unknown_since(delivered: Message, outcome: Outcome) -> int | None:
    """Return since when the job waits for a worker with its task and parameters; None for other outcomes."""
    if isinstance(outcome, RetryIn) and outcome.run is None and outcome.delay:
        return outcome.message.unknown_since
    is_given_up = isinstance(outcome, Dead) and outcome.reason in {"unknown-task", "bad-arguments"}
    return delivered.unknown_since if is_given_up else None
