"""Writes the records of `dibs.outcomes` on a thread, so that a slow log handler holds up no slot for long."""

import time
import traceback
from collections.abc import Callable, Iterator
from typing import NoReturn

from dibs.execution.outcome_log import write
from dibs.worker.executor.greenlets import SimpleQueue, start_new_thread
from dibs.worker.frames import Frame, LogOutcome, OutcomeLogged

#: Seconds for which new jobs wait for the handlers, once for each backlog.
_TIMEOUT = 2.0
_INTERVAL = 0.001
#: Frames to put above the handlers. Those for Loguru look six or more frames up, where `Logger.error` has its caller.
_PADDING = 8


class OutcomeWriter:
    """Confirms each record to the supervisor after the handlers have had it. The thread starts with the first one."""

    def __init__(self, send: Callable[[Frame], None]) -> None:
        self._send = send
        self._frames: SimpleQueue[LogOutcome] = SimpleQueue()
        self._has_thread = False
        self._deadline = 0.0
        #: The numbers of the records that are not confirmed yet.
        self.pending: set[int] = set()

    def add(self, frame: LogOutcome) -> None:
        """Queue a record. This takes no lock, because a signal handler may read the frame."""
        if not self.pending:
            self._deadline = time.monotonic() + _TIMEOUT
        self.pending.add(frame.number)
        self._frames.put(frame)
        if not self._has_thread:
            start_new_thread(self._serve, (_PADDING,))
            self._has_thread = True

    def delays(self) -> Iterator[float]:
        """Yield the seconds to sleep before a job starts. Its crash would repeat a record that is being written."""
        while self.pending and time.monotonic() < self._deadline:
            yield _INTERVAL

    def _serve(self, padding: int) -> NoReturn:
        if padding:
            self._serve(padding - 1)
        while True:
            frame = self._frames.get()
            try:
                write(frame.entry)
            except BaseException:  # noqa: BLE001 -- such as a handler's `sys.exit()`, which would end this thread
                traceback.print_exc()
            self._send(OutcomeLogged(frame.number))
            self.pending.discard(frame.number)
