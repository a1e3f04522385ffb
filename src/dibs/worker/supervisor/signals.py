"""Turns signals into events that a selector can wait for."""

import io
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, TracebackType
from typing import Any, TextIO

from dibs.system.signals import CHILD_EXIT, GROW, HANG_UP, SHRINK, accept, blocked, signal_self
from dibs.system.sockets import connected_pair

#: Seconds after a stop request in which SIGTERM is the same request. A launcher such as `uv run` forwards the signal
#: that a service manager has also sent to the worker.
_SAME_REQUEST = 1.0


class Stopped(BaseException):
    """A stop signal ended a blocking call."""


class Signals:
    """A context manager that records the signals' requests, and makes a descriptor readable at every signal."""

    def __init__(self) -> None:
        #: The number of requests to stop.
        self.stops = 0
        #: What the second request was, for the log.
        self.second_stop = "a second signal"
        self._first_stop = 0.0
        self._is_aborted = False
        self._is_interrupting = False
        self._changes: list[int] = []
        self._reader, self._writer = connected_pair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)

    def __enter__(self) -> Signals:
        handlers = {
            signal.SIGTERM: self._terminate,
            signal.SIGINT: self._stop,
            GROW: self._grow,
            SHRINK: self._shrink,
            CHILD_EXIT: self._ignore,
        }
        self._former = {number: signal.signal(number, each) for number, each in handlers.items() if number}
        if signal.getsignal(HANG_UP) is not signal.SIG_IGN:  # under nohup, the worker must outlive its terminal
            self._former[HANG_UP] = signal.signal(HANG_UP, self._hang_up)
        self._former_descriptor = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
        accept(signal.SIGTERM)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        signal.set_wakeup_fd(self._former_descriptor)
        for number, handler in self._former.items():
            signal.signal(number, handler)
        self._reader.close()
        self._writer.close()

    def fileno(self) -> int:
        """Return the descriptor that is readable after a signal."""
        return self._reader.fileno()

    def clear(self) -> None:
        """Make the descriptor unreadable until the next signal."""
        try:
            self._reader.recv(4096)
        except BlockingIOError:
            return  # already read

    def take_changes(self) -> list[int]:
        """Return the requests since the last call: 1 to add an executor, -1 to remove one."""
        changes, self._changes = self._changes, []
        return changes

    def abort(self, cause: str) -> None:
        """Make two requests to stop. Any thread may call this."""
        self.second_stop, self._is_aborted = cause, True
        signal_self(signal.SIGTERM)

    @contextmanager
    def interrupting(self) -> Iterator[None]:
        """Raise `Stopped` in the block as soon as a stop is requested."""
        self._is_interrupting = True
        try:
            self._interrupt()
            yield
        finally:
            self._is_interrupting = False

    def _interrupt(self) -> None:
        if self._is_interrupting and self.stops:
            self._is_interrupting = False
            raise Stopped

    def _grow(self, number: int, frame: FrameType | None) -> None:
        del number, frame
        self._changes.append(1)

    def _shrink(self, number: int, frame: FrameType | None) -> None:
        del number, frame
        self._changes.append(-1)

    def _stop(self, number: int, frame: FrameType | None) -> None:
        del number, frame
        if not self.stops:
            self._first_stop = time.monotonic()
        self.stops += 2 if self._is_aborted else 1
        self._interrupt()

    def _terminate(self, number: int, frame: FrameType | None) -> None:
        if not self.stops or self._is_aborted or time.monotonic() >= self._first_stop + _SAME_REQUEST:
            self._stop(number, frame)

    def _hang_up(self, number: int, frame: FrameType | None) -> None:
        """Request a stop.

        A repeat does not force the exit: the shell sends one SIGHUP, and the system sends another when the shell
        exits.
        """
        if not self.stops:
            self._stop(number, frame)

    def _ignore(self, number: int, frame: FrameType | None) -> None:
        """Do nothing. Only a signal with a handler writes to the wake-up descriptor."""


def unstoppable(terminal: TextIO) -> TextIO:
    """Return a stream to the same terminal whose writes never cause SIGTTOU.

    With `stty tostop`, the kernel answers a write from the background with SIGTTOU, unless the signal is blocked. The
    supervisor handles SIGTTOU as "one executor fewer", so Python would retry the write forever.
    """
    if SHRINK is None:
        return terminal
    file = io.BufferedWriter(_Terminal(terminal.fileno(), "w", closefd=False))
    return io.TextIOWrapper(file, terminal.encoding, terminal.errors, line_buffering=True)


class _Terminal(io.FileIO):
    def write(self, data: Any, /) -> int:
        with blocked(SHRINK):
            return super().write(data)
