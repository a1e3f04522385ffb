"""Keeps a job with `on_crash="bury"` in its slot until its start mark is stored. See `dibs.model.start_marks`."""

from __future__ import annotations

import time
from collections.abc import Iterator

from dibs.outcome import Cancelled, Outcome
from dibs.worker.executor.ipc import SupervisorLine
from dibs.worker.frames import Starting, StartRequest

#: The shortest and the longest pause between two checks, in seconds. Within these, it is a share of the wait so far.
_SHORTEST, _LONGEST, _SHARE = 0.0002, 0.02, 0.1


class StartWait:
    """One job's wait. It polls, so that threads, greenlets and coroutines can each sleep in their own way."""

    def __init__(self, line: SupervisorLine, number: int) -> None:
        self._line = line
        self._number = number
        #: After `delays`: the outcome to report without calling the task, or None if the job may start.
        self.instead: Outcome | None = None

    def delays(self) -> Iterator[float]:
        """Ask the supervisor, and yield the seconds to sleep until it has answered. The caller reads the frames."""
        line, number, began = self._line, self._number, time.monotonic()
        line.send(StartRequest(number))
        while number not in line.start_answers:
            if number in line.cancelled:
                self.instead = Cancelled()
                return
            yield min(max(_SHORTEST, (time.monotonic() - began) * _SHARE), _LONGEST)
        self.instead = line.start_answers.pop(number).instead
        if self.instead is None:
            line.send(Starting(number))
