"""Makes an executor ignore stop signals. Service managers signal all processes, but the supervisor decides.

Unlike SIG_IGN, a handler is not inherited by programs that a task starts. A task's forked children reset it.
"""

import math
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from dibs.system.signals import HANG_UP, WAKING, blocked, reset_after_forks


class _Handler:
    #: The `time.monotonic()` of the last signal.
    at = -math.inf

    def __call__(self, *_: object) -> None:
        self.at = time.monotonic()


def outlast_stop_signals() -> None:
    """Make SIGTERM and SIGHUP stop nothing in this process."""
    handler = _Handler()
    signal.signal(signal.SIGTERM, handler)
    if HANG_UP != WAKING and signal.getsignal(HANG_UP) is signal.SIG_DFL:  # under nohup it is ignored already
        signal.signal(HANG_UP, handler)
    reset_after_forks({signal.SIGTERM, HANG_UP}, _reset)


def last_stop_signal() -> float | None:
    """Return when this process got one, or minus infinity. None if the app has replaced the handler."""
    handler = signal.getsignal(signal.SIGTERM)
    return handler.at if isinstance(handler, _Handler) else None


@contextmanager
def keeping_stop_handlers() -> Iterator[None]:
    """Let an executor that is forked inside the block keep the handlers."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, HANG_UP)}
    with blocked(signal.SIGTERM), blocked(HANG_UP):
        yield
        for number, handler in handlers.items():
            if handler is not None:
                signal.signal(number, handler)


def _reset() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    if isinstance(signal.getsignal(HANG_UP), _Handler):
        signal.signal(HANG_UP, signal.SIG_DFL)
