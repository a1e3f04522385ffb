"""One log line for each job that is done, or a summary when there are too many to read."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterable

from dibs.brokers.batches import Ended
from dibs.model.message import Message
from dibs.outcome import Done
from dibs.text.logformat import one_line

log = logging.getLogger("dibs.worker")

#: The length of a period in seconds, and the maximum number of jobs per period that get their own line.
_PERIOD, _MOST_LINES = 2.0, 20
#: The maximum number of tasks that a summary names.
_MOST_TASKS = 5


class Activity:
    """Counts every job exactly once, in its own line or in a summary."""

    def __init__(self) -> None:
        self._period_end = 0.0
        self._lines_left = 0
        self._unlogged: Counter[str] = Counter()

    def add_all(self, outcomes: Iterable[Ended], now: float) -> None:
        """Log or count those of these jobs that are done."""
        for delivery, outcome in outcomes:
            if isinstance(outcome, Done):
                self.add(delivery.message, outcome, now)

    def add(self, message: Message, done: Done, now: float) -> None:
        """Log or count a job."""
        self.tick(now)
        if now >= self._period_end:
            self._period_end, self._lines_left = now + _PERIOD, _MOST_LINES
        task = message.task or "none"
        if not self._lines_left:
            self._unlogged[task] += 1
            return
        self._lines_left -= 1
        log.info(
            "job done job=%s task=%s queue=%s attempt=%d duration=%.3fs",
            *map(one_line, (message.id, task, message.queue)),
            message.attempt,
            0.0 if done.run is None else (done.run.ended - done.run.started) / 1000,
        )

    def timeout(self, now: float) -> float | None:
        """Return the seconds until a summary is due, or None if no job waits for one."""
        return self._period_end - now if self._unlogged else None

    def tick(self, now: float) -> None:
        """Log the summary if it is due. After a busy period, the next one gets only a summary too."""
        if self._unlogged and now >= self._period_end:
            if self._unlogged.total() > _MOST_LINES:
                self._period_end = now + _PERIOD
            self.flush()

    def flush(self) -> None:
        """Log the summary now."""
        if self._unlogged:
            tasks = ",".join(f"{task}:{count}" for task, count in self._unlogged.most_common(_MOST_TASKS))
            log.info("jobs done count=%d busiest=%s", self._unlogged.total(), one_line(tasks))
            self._unlogged.clear()
