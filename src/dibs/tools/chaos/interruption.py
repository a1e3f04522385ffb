"""Handles interruption. The first signal takes effect at the next safe point, and a second one immediately."""

import signal
from types import FrameType


class Aborted(Exception):
    """The user interrupted the run."""


class Interruption:
    """A context manager that records SIGINT, SIGTERM and SIGHUP. A signal that nohup ignores stays ignored."""

    def __init__(self) -> None:
        #: The first signal that arrived.
        self.number: int | None = None

    def __enter__(self) -> Interruption:
        asked = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        heeded = [number for number in asked if signal.getsignal(number) is not signal.SIG_IGN]
        self._former = {number: signal.signal(number, self._note) for number in heeded}
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._former.items():
            signal.signal(number, handler)

    def check(self) -> None:
        """Raise `Aborted` if a signal has arrived."""
        if self.number is not None:
            raise Aborted

    def _note(self, number: int, frame: FrameType | None) -> None:
        del frame
        if self.number is not None:
            raise KeyboardInterrupt
        self.number = number
