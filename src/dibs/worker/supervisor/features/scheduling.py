"""Drives the broker's scheduler from the supervisor's loop."""

import math
import time

from dibs.brokers.schedules import Scheduler

#: Seconds between a burst worker's checks whether its ticks are enqueued.
_BURST_POLL = 0.02


class Scheduling:
    """Polls a scheduler when it is due. A burst worker stops once the ticks that were due are enqueued."""

    def __init__(self) -> None:
        self._scheduler: Scheduler | None = None
        self._is_burst = False
        #: The monotonic time of the next `poll`.
        self.due = math.inf

    @property
    def is_running(self) -> bool:
        """Whether ticks may still be enqueued."""
        return self._scheduler is not None

    def start(self, scheduler: Scheduler, *, is_burst: bool) -> None:
        """Poll this scheduler from now on."""
        self._scheduler, self._is_burst, self.due = scheduler, is_burst, 0.0

    def poll(self) -> None:
        """Let the scheduler work. After a `BrokerError` it stays due."""
        if self._scheduler is None:
            return
        wait = self._scheduler.poll()
        self.due = time.monotonic() + (min(wait, _BURST_POLL) if self._is_burst else wait)
        if self._is_burst and self._scheduler.is_caught_up:
            self.stop()

    def stop(self) -> None:
        """Leave the ticks to other workers."""
        scheduler, self._scheduler, self.due = self._scheduler, None, math.inf
        if scheduler is not None:
            scheduler.close()
