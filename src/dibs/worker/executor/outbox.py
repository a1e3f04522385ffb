"""Sends an executor's frames in order. In a backlog of short jobs, it collects their reports and sends them together.

If the supervisor is gone, the executor exits at once, because other workers already have its jobs.
"""

from __future__ import annotations

import os
import socket
import threading
from time import monotonic

from dibs.worker.frames import Frame, Report, pack
from dibs.worker.report_mirror import Mirror

#: Seconds after a batch for which the following reports wait for the next one: a third of the prefetched work.
#: Each batch costs the supervisor and the server as much as a hundred short jobs.
HOLD_SECONDS = 0.007


class Outbox:
    """Thread-safe. Without a `mirror` it holds nothing back."""

    def __init__(self, channel: socket.socket, lock: threading.Lock) -> None:
        self._socket = channel
        self._lock = lock
        #: Has the reports that wait.
        self.mirror: Mirror | None = None
        self._hold_end = 0.0

    def begin_batch(self) -> None:
        """Let the first reports of new jobs wait too."""
        self._hold_end = monotonic() + HOLD_SECONDS

    def hold(self, report: Report) -> None:
        """Send a report with the next batch. The caller must call `send` before it waits for jobs."""
        with self._lock:
            if monotonic() < self._hold_end and self.mirror is not None and self.mirror.add(report):
                return
        self._hold_end = monotonic() + HOLD_SECONDS
        self.send(report)

    def send(self, *frames: Frame) -> None:
        """Send the reports that wait, and then these frames."""
        try:
            with self._lock:
                if self.mirror is not None and self.mirror.extent:
                    self._socket.sendall(pack((self.mirror.to_frame(), *frames)))
                    self.mirror.clear()
                elif frames:
                    self._socket.sendall(pack(frames))
        except ConnectionError:
            os._exit(0)
