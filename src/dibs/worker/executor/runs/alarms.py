"""Calls functions at given times, on one dedicated thread. The thread starts with the first alarm."""

import heapq
import itertools
import math
import threading
import time
from _thread import allocate_lock, start_new_thread  # bound before gevent can patch them
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue

from dibs.system.blocking import has_green_threads

#: Below this number of alarms, cancelled ones are not removed.
_FEW = 100
#: The most seconds of one wait. Windows refuses more than 49 days.
_LONGEST_WAIT = 86400.0


class Alarm:
    """One scheduled call."""

    __slots__ = ("ring",)

    def __init__(self, ring: Callable[[], None]) -> None:
        self.ring: Callable[[], None] | None = ring

    def cancel(self) -> None:
        """Cancel the call. A call that has already started continues."""
        self.ring = None


class Alarms:
    """The scheduled alarms, ordered by time. Thread-safe."""

    def __init__(self) -> None:
        self._lock = allocate_lock()
        self._changed: SimpleQueue[None] = SimpleQueue()
        self._due: list[tuple[float, int, Alarm]] = []
        #: The number of alarms at which the cancelled ones are removed.
        self._most = _FEW
        self._numbers = itertools.count()
        self._has_thread = False
        #: When the thread wakes by itself. A later alarm need not wake it.
        self._wakes_at = math.inf

    def set(self, delay: float, ring: Callable[[], None]) -> Alarm:
        """Call `ring` after `delay` seconds. It must return quickly, because it delays the other alarms."""
        alarm = Alarm(ring)
        with self._lock:
            if not self._has_thread:
                self._start_thread()  # if this fails, the alarm is not set, and the next one tries again
            if len(self._due) >= self._most:
                self._due = [each for each in self._due if each[2].ring is not None]
                heapq.heapify(self._due)
                self._most = max(_FEW, 2 * len(self._due))
            entry = (time.monotonic() + delay, next(self._numbers), alarm)
            if entry[0] < self._wakes_at:
                self._changed.put(
                    None
                )  # first, in case of an interruption; the thread needs the lock to read the alarms
                self._wakes_at = entry[0]
            heapq.heappush(self._due, entry)
        return alarm

    def _start_thread(self) -> None:
        if has_green_threads():
            start_new_thread(self._serve, ())  # a greenlet could not interrupt a CPU-bound job
        else:
            threading.Thread(target=self._serve, name="dibs-alarms", daemon=True).start()
        self._has_thread = True

    def _serve(self) -> None:
        while True:
            with self._lock:
                left = self._timeout()
                self._wakes_at = self._due[0][0] if self._due else math.inf
                alarm = heapq.heappop(self._due)[2] if left == 0.0 else None
            if alarm is None:
                with suppress(Empty):
                    self._changed.get(timeout=left)
            elif (ring := alarm.ring) is not None:
                ring()

    def _timeout(self) -> float | None:
        """Return the seconds to wait for the next alarm, or None if there is none."""
        return min(max(0.0, self._due[0][0] - time.monotonic()), _LONGEST_WAIT) if self._due else None
