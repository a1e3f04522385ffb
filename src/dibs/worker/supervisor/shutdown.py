"""A worker's graceful shutdown."""

import logging
import time

from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.signals import Signals

log = logging.getLogger("dibs.worker")

#: Seconds that executors get for their stop hooks.
STOP_TIMEOUT = 5.0


class Shutdown:
    """Begins on a signal, for lack of jobs or on a changed file. A second signal ends the wait for jobs."""

    def __init__(self, signals: Signals, grace: float) -> None:
        self._signals = signals
        self._grace = grace
        self._deadline: float | None = None
        self._is_asked = False
        #: Whether the shutdown has begun, so that no new jobs are taken.
        self.is_begun = False
        self._is_to_restart = False
        #: Whether a second request to stop has ended the grace period.
        self.is_cut_short = False

    def begin(self, *, grace: float | None, is_to_restart: bool = False) -> None:
        """Stop taking jobs. Running jobs have `grace` seconds to finish; None means no limit."""
        self.is_begun = True
        self._is_to_restart = is_to_restart
        self._deadline = None if grace is None else time.monotonic() + grace

    def begin_if_signalled(self) -> bool:
        """Begin if a signal has arrived, and return whether this call began the shutdown."""
        if self._is_asked or not self._signals.stops:
            return False
        self._is_asked = True
        self.begin(grace=self._grace)
        return True

    @property
    def is_to_restart(self) -> bool:
        """Whether the worker restarts afterwards. A stop signal prevents that."""
        return self._is_to_restart and not self._signals.stops

    @property
    def left(self) -> float | None:
        """The remaining seconds of the grace period; None if it has no limit."""
        return None if self._deadline is None else self._deadline - time.monotonic()

    def timeout(self) -> float:
        """Return the remaining seconds for storing outcomes; 0 after a second signal.

        Without a signal, the grace period starts at the first call.
        """
        if self._notice_second_stop():
            return 0.0
        if self._deadline is None:
            self._deadline = time.monotonic() + self._grace
        return max(0.0, self._deadline - time.monotonic())

    def must_exit(self, *, is_idle: bool) -> bool:
        """Return whether the worker must exit: it is idle, the grace period is over, or a second signal arrived."""
        if not self.is_begun:
            return False
        return is_idle or self._notice_second_stop() or (self.left is not None and self.left <= 0)

    def _notice_second_stop(self) -> bool:
        """Return whether a second request has arrived, and log it once. A signal's handler must not log."""
        if self._signals.stops > 1 and not self.is_cut_short:
            self.is_cut_short = True
            log.warning("stopping at once, without the rest of the grace period cause=%s", self._signals.second_stop)
        return self.is_cut_short


def end_executors(executors: list[ExecutorHandle]) -> None:
    """Let executors run their stop hooks and exit. Kill those that take too long."""
    for executor in executors:
        if executor.lifecycle.is_ready:
            executor.stop()
        else:
            executor.process.kill()  # it is still importing, which is not worth waiting for
    deadline = time.monotonic() + STOP_TIMEOUT
    while executors:
        executors = [executor for executor in executors if executor.process.reap() is None]
        if executors and time.monotonic() > deadline:
            log.warning(
                "executors did not end in time and were killed pids=%s",
                [executor.process.pid for executor in executors],
            )
            for executor in executors:
                executor.process.kill()
                executor.process.reap(is_waiting=True)
            return
        if executors:
            time.sleep(0.005)
