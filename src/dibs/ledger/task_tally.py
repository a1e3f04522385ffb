"""Collects runs by minute and task until they are stored. It does not depend on any store.

A run counts in the minute in which it ended. Its time is divided among the minutes in which it ran.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable

from dibs.ledger.periods import HOUR, floor, oldest
from dibs.ledger.statistics import MINUTE
from dibs.ledger.tally import FirstRunsByTask
from dibs.ledger.task_sums import OTHER, SumsByStart, TaskSums, add_sums
from dibs.model.message import Delivery
from dibs.outcome import Dead, Done, Outcome, Released, RetryIn


class TaskTally:
    """Used by one thread."""

    def __init__(self) -> None:
        self._sums: SumsByStart = {}
        #: The durations of the successful runs that lie within `_minute`. They are not in `_sums` yet.
        self._durations: defaultdict[str | None, list[int]] = defaultdict(list)
        self._minute = 0

    def __bool__(self) -> bool:
        return bool(self._durations or self._sums)

    def add(self, task: str | None, started: int, ended: int, *, is_failed: bool, now: int) -> None:
        """Count one run. A run that ends in the future, by a wrong clock, counts as ending now."""
        duration = max(ended - started, 0)
        ended, first = min(ended, now), oldest(HOUR, now)
        if ended < first:
            return
        sums = self._of(task, floor(ended, MINUTE))
        sums.count(duration)
        sums.failed += is_failed
        at, first_minute = max(ended - duration, first), oldest(MINUTE, now)
        while at < ended:
            span = MINUTE if at >= first_minute else HOUR
            start = floor(at, span)
            self._of(task, start).ran += min(start + span, ended) - at
            at = start + span

    def add_first_runs(self, runs: FirstRunsByTask, earliest: int, *, now: int) -> bool:
        """Count as `add_all` does, without a loop. If `earliest` is too old, count nothing and return False."""
        minute = now - now % MINUTE
        if earliest < minute:
            return False
        if minute != self._minute:
            self._begin(minute)
        for (_, task), own in runs.items():
            self._durations[task] += own.durations
        return True

    def add_all(self, outcomes: Iterable[tuple[Delivery, Outcome]], *, now: int, skew: int) -> None:
        """Count the runs of a batch. `skew` is added to their times."""
        if (minute := now - now % MINUTE) != self._minute:
            self._begin(minute)
        durations, first = self._durations, minute - skew
        for delivery, outcome in outcomes:
            if type(outcome) is Done and (run := outcome.run) is not None and first <= run.started <= run.ended:
                durations[delivery.message.task].append(run.ended - run.started)
            elif not isinstance(outcome, Released) and (run := outcome.run) is not None:
                is_failed = isinstance(outcome, Dead) or (isinstance(outcome, RetryIn) and not outcome.is_snooze)
                self.add(delivery.message.task, run.started + skew, run.ended + skew, is_failed=is_failed, now=now)

    def take(self) -> SumsByStart:
        """Return the sums by minute, and start again."""
        self._count_durations()
        taken, self._sums = self._sums, {}
        return taken

    def put_back(self, taken: SumsByStart) -> None:
        """Keep sums that could not be stored."""
        for minute, tasks in taken.items():
            add_sums(self._sums.setdefault(minute, {}), tasks)

    def _begin(self, minute: int) -> None:
        self._count_durations()
        self._minute = minute

    def _count_durations(self) -> None:
        for task, durations in self._durations.items():
            sums = self._of(task, self._minute)
            sums.ran += sum(durations)
            for duration, runs in Counter(durations).items():
                sums.count(duration, runs)
        self._durations.clear()

    def _of(self, task: str | None, minute: int) -> TaskSums:
        tasks, name = self._sums.setdefault(minute, {}), task or OTHER
        if (sums := tasks.get(name)) is None:
            sums = tasks[name] = TaskSums()
        return sums
