"""Keeps a job with `on_crash="bury"` in its slot until its start mark is stored. See `dibs.model.start_marks`."""

import time
from collections.abc import Iterator

from dibs.outcome import Cancelled, Outcome
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.frames import Starting, StartRequest

#: The shortest and the longest pause between two checks, in seconds. Within these, it is a share of the wait so far.
_SHORTEST, _LONGEST, _SHARE = 0.0002, 0.02, 0.1


class StartWait:
    """One job's wait. It polls, so that threads, greenlets and coroutines can each sleep in their own way."""

    def __init__(self, link: SupervisorLink, number: int) -> None:
        self._link = link
        self._number = number
        #: After `delays`: the outcome to report without calling the task, or None if the job may start.
        self.instead: Outcome | None = None

    def delays(self) -> Iterator[float]:
        """Ask the supervisor, and yield the seconds to sleep until it has answered. The caller reads the frames."""
        link, number, began = self._link, self._number, time.monotonic()
        link.send(StartRequest(number))
        while number not in link.start_answers:
            if number in link.cancelled:
                self.instead = Cancelled()
                return
            yield min(max(_SHORTEST, (time.monotonic() - began) * _SHARE), _LONGEST)
        self.instead = link.start_answers.pop(number).instead
        if self.instead is None:
            link.send(Starting(number))
