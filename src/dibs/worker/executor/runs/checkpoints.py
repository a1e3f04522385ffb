"""Sends the checkpoints of one run to the supervisor, and polls for its request to interrupt the job.

A save is sent at once, on its own thread, because the task's next statement may block all others or crash. Each frame
costs the supervisor a turn, so the saves that follow closely are left to an alarm, which sends only the newest.
"""

import math
import time
from _thread import allocate_lock  # bound before gevent can patch it
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from dibs.ledger.job_info import Note
from dibs.model.checkpoints import SURVIVAL
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.runs.alarms import Alarm, Alarms
from dibs.worker.frames import Frame, ProgressFrame, SaveRequest

#: The fewest seconds between two frames of one run.
_SEND_INTERVAL = 0.1
#: The fewest seconds between two checks of the socket. Each releases the GIL, which can cost milliseconds.
_POLL_INTERVAL = 0.01
# The next five constants bound how long `SaveWait` makes a suspect's saves wait until the broker has stored them.
#: Saves wait only in the first so many seconds of work after a run's first save. A death loses no more than that.
_CATCHING_UP = 6.0
#: After each period of so many seconds spent waiting, the share of the saves that wait is divided by `_THINNING`.
_PERIOD, _THINNING = 4.0, 10
#: After 2, 4, 6, … crashes, only the first so many saves wait. So a job that dies after a fixed time still advances.
_FEW = 100
#: If a save waits so many seconds, no later one waits, because the run's own transaction may block the broker.
_TIMEOUT = 2.0
#: With a time limit, a period is at most this share of it. One save never waits longer than a period.
_OF_TIME_LIMIT = 0.02
#: The shortest and the longest pause between two checks, in seconds. Within these, it is a share of the wait so far.
_SHORTEST, _LONGEST, _SHARE = 0.0001, 0.02, 0.1


class SaveSender:
    """Thread-safe. Only `add` may be interrupted. `send` passes on a frame, after the items that precede its save."""

    def __init__(
        self, link: SupervisorLink, alarms: Alarms, number: int, send: Callable[[Frame], None], *, is_in_doubt: bool
    ) -> None:
        self._link = link
        self._send = send
        self._alarms = alarms
        self._number = number
        #: Returns the unsent header. `pop` is atomic, so no save is lost.
        self._unsent: deque[Callable[[], str]] = deque(maxlen=1)
        #: Keeps the frames in their order.
        self._sending = allocate_lock()
        self._is_planned = False
        #: See `Saved.is_in_doubt`. The first frame is then repeated, because the run may not save again for hours.
        self._must_repeat = is_in_doubt
        self._repetition: Alarm | None = None
        self._send_due = self._poll_due = 0.0

    def add(self, header: Callable[[], str] | None) -> bool:
        """Note a save, and return whether `attend` has work."""
        if header is not None:
            self._unsent.append(header)
            if not self._is_planned:
                return True
        return time.monotonic() >= self._poll_due

    def attend(self) -> None:
        """Send the newest save or plan that, and read the supervisor's frames."""
        now = time.monotonic()
        if now >= self._send_due:
            self.flush()
        elif self._unsent and not self._is_planned:
            try:
                self._is_planned = True
                self._alarms.set(self._send_due - now, self._ring)
            except RuntimeError:  # no thread is available, so a later save must send it
                self._is_planned = False
            except BaseException:
                self._is_planned = False
                raise
        if now >= self._poll_due:
            self._poll_due = now + _POLL_INTERVAL
            self._link.poll()

    def flush(self) -> None:
        """Send the newest save now, if it is unsent."""
        with self._sending:
            if self._unsent:
                self._send_due = time.monotonic() + _SEND_INTERVAL
                header = self._unsent.pop()
                self._send(ProgressFrame(self._number, Note(checkpoint=header())))
                if self._must_repeat:
                    self._must_repeat = False
                    with suppress(RuntimeError):  # no thread is available
                        self._repetition = self._alarms.set(SURVIVAL + _SEND_INTERVAL, partial(self._repeat, header))

    def end(self) -> None:
        """Send the last save of a finished run."""
        self._must_repeat = False
        self.flush()
        if self._repetition is not None:
            self._repetition.cancel()

    def request(self, serial: int, header: Callable[[], str]) -> None:
        """Send a save now, and ask for an answer when it is stored."""
        with self._sending:
            self._send(SaveRequest(self._number, serial, header()))

    def _repeat(self, header: Callable[[], str]) -> None:
        self._unsent.append(header)
        self.flush()

    def _ring(self) -> None:
        self._is_planned = False  # first, so that any later save plans another alarm
        self.flush()


class SaveWait:
    """Makes a suspect's saves wait for the broker after a death, while its run may be repeating lost saves.

    Otherwise the stored position would creep towards an item that always crashes, and each step would count as
    progress. A run may have lost a million saves. So the longer it has waited, the fewer of its saves wait. A suspect
    runs alone, so no other job waits with it. A race between the run's threads costs at most one wait.
    """

    def __init__(self, link: SupervisorLink, number: int, time_limit: float | None, crashes: int) -> None:
        self._link = link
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
        self._link.save_answers.pop(self._number, None)

    def _is_answered(self, serial: int) -> bool:
        return self._link.save_answers.get(self._number, 0) >= serial
