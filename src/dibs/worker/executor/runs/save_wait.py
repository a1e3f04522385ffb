"""Makes the saves of a suspect wait for the broker after a death, while its run may be repeating lost saves.

Otherwise the stored position would creep towards an item that always crashes, and each step would count as progress.
A run may have lost a million saves. So the longer it has waited, the fewer of its saves wait. A suspect
runs alone, so no other job waits with it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator

from dibs.worker.executor.ipc import SupervisorLine

#: Seconds of work, from a run's first save, in which it waits. A death loses the saves of at most this time.
_CATCHING_UP = 6.0
#: Whenever the waits add up to so many seconds, `_THINNING` times fewer saves wait.
_PERIOD, _THINNING = 4.0, 10
#: The saves that wait in every second run. Its other saves are quick, so a job that dies after a fixed time advances.
_FEW = 100
#: Seconds after which a run gives up waiting, if a period is not shorter. Its own transaction may block the broker.
_TIMEOUT = 2.0
#: The largest share of a run's time limit that a period takes.
_OF_TIME_LIMIT = 0.02
#: The shortest and the longest pause between two checks, in seconds. Within these, it is a share of the wait so far.
_SHORTEST, _LONGEST, _SHARE = 0.0001, 0.02, 0.1


class SaveWait:
    """One run's waits. They poll, as `StartWait` does. A race between the run's threads costs at most one wait."""

    def __init__(self, line: SupervisorLine, number: int, time_limit: float | None, crashes: int) -> None:
        self._line = line
        self._number = number
        self._period = _PERIOD if time_limit is None else min(_PERIOD, time_limit * _OF_TIME_LIMIT)
        self._timeout = min(_TIMEOUT, self._period)
        self._began = time.monotonic()
        self._waited = 0.0
        self._saves = self._next_save = 0
        self._last_save = _FEW if crashes and crashes % 2 == 0 else math.inf

    def count(self) -> int:
        """Count a save. Return its serial number if it must wait, and otherwise 0."""
        self._saves = serial = self._saves + 1
        if not self._next_save <= serial <= self._last_save or self._is_answered(serial):  # as in an outage
            return 0
        if time.monotonic() - self._began - self._waited > _CATCHING_UP:
            return 0
        self._next_save = serial + _THINNING ** int(self._waited / self._period)
        return serial

    def delays(self, serial: int) -> Iterator[float]:
        """Yield the seconds to sleep until a save is stored or overdue. The caller reads the frames."""
        began, before, waited = time.monotonic(), self._waited, 0.0
        while not self._is_answered(serial):
            if waited >= self._timeout:
                self._last_save = 0
                return
            yield min(max(_SHORTEST, waited * _SHARE), _LONGEST)
            waited = time.monotonic() - began
            self._waited = max(self._waited, before + min(waited, self._timeout))  # threads wait side by side

    def end(self) -> None:
        """Forget the run's answers."""
        self._line.save_answers.pop(self._number, None)

    def _is_answered(self, serial: int) -> bool:
        return self._line.save_answers.get(self._number, 0) >= serial
