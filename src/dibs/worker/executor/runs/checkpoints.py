"""Sends the checkpoints of one run to the supervisor, and looks for its request to hand the job over.

A save is sent at once, on its own thread, because the task's next statement may block all others or crash. Each frame
costs the supervisor a turn, so the saves that follow closely are left to an alarm, which sends only the newest.
"""

from __future__ import annotations

import time
from _thread import allocate_lock  # bound before gevent can patch it
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from dibs.ledger.job_info import Note
from dibs.model.checkpoints import SURVIVAL
from dibs.worker.executor.ipc import SupervisorLine
from dibs.worker.executor.runs.alarms import Alarm, Alarms
from dibs.worker.frames import ProgressFrame, SaveRequest

#: The fewest seconds between two frames of one run.
_SEND_INTERVAL = 0.1
#: The fewest seconds between two checks of the socket. Each releases the GIL, which can cost milliseconds.
_LOOK_INTERVAL = 0.01


class SaveSender:
    """Thread-safe. Only `add` may be interrupted."""

    def __init__(self, line: SupervisorLine, alarms: Alarms, number: int, *, is_in_doubt: bool = False) -> None:
        self._line = line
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
        self._send_due = self._look_due = 0.0

    def add(self, header: Callable[[], str] | None) -> bool:
        """Note a save, and return whether `attend` has work."""
        if header is not None:
            self._unsent.append(header)
            if not self._is_planned:
                return True
        return time.monotonic() >= self._look_due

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
        if now >= self._look_due:
            self._look_due = now + _LOOK_INTERVAL
            self._line.look()

    def flush(self) -> None:
        """Send the newest save now, if it is unsent."""
        with self._sending:
            if self._unsent:
                self._send_due = time.monotonic() + _SEND_INTERVAL
                header = self._unsent.pop()
                self._line.send(ProgressFrame(self._number, Note(checkpoint=header())))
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
            self._line.send(SaveRequest(self._number, serial, header()))

    def _repeat(self, header: Callable[[], str]) -> None:
        self._unsent.append(header)
        self.flush()

    def _ring(self) -> None:
        self._is_planned = False  # first, so that any later save plans another alarm
        self.flush()
