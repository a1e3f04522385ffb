"""Passes a job whose task or parameter this worker lacks to the workers that have it, as in a rolling deployment.

A broker tends to choose the same idle worker each time. So this one requeues the job at once, and receives nothing
for a moment. If the job still comes back, the others are full, and it waits.
"""

import math

#: Seconds for which the worker receives nothing.
_PAUSE = 0.2
#: The average seconds between two pauses, and how many can be saved up. The worker must get to its own jobs.
_PAUSE_INTERVAL, _SAVED_PAUSES = 1.0, 10
#: Seconds for which a job waits that could not be passed on.
_DELAY = 1.0
#: The part of its backoff for which it waits if there may be no worker that can run it.
_UNSURE_PART = 0.25
#: Seconds between two jobs that return before their usual backoff has ended. Thousands may wait.
_SPACING = 0.1


class Rerouter:
    """One worker's pauses and delays. Its times are monotonic."""

    def __init__(self) -> None:
        #: The end of the current pause, or 0.
        self.pause_end = 0.0
        self._pause_start = self._next_pause = self._last_return = -math.inf
        #: The ids of the jobs of the last pause.
        self._passed: set[str] = set()

    def choose_delay(self, job_id: str, backoff: float, now: float, *, is_sure: bool = True) -> float:
        """Return the seconds for which to delay the job, at most `backoff`. This may begin a pause.

        `is_sure`: another worker is known to be able to run the job.
        """
        has_returned = job_id in self._passed and now < self._pause_start + _DELAY
        if not has_returned and (self.is_paused(now) or self._begin_pause(now)):
            self._passed.add(job_id)
            return 0.0
        delay = max(_DELAY, self._last_return + _SPACING - now)
        if delay >= backoff:
            return backoff
        self._last_return = now + delay
        return delay if is_sure else min(backoff, delay + backoff * _UNSURE_PART)

    def is_paused(self, now: float) -> bool:
        """Return whether the worker must receive nothing. End a pause that is over."""
        if now >= self.pause_end:
            self.pause_end = 0.0
        return bool(self.pause_end)

    def _begin_pause(self, now: float) -> bool:
        if now < self._next_pause:
            return False
        self._next_pause = max(self._next_pause, now - _SAVED_PAUSES * _PAUSE_INTERVAL) + _PAUSE_INTERVAL
        self._pause_start, self.pause_end, self._passed = now, now + _PAUSE, set()
        return True
