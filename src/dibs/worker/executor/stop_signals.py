"""Makes an executor ignore stop signals. Service managers signal all processes, but the supervisor decides.

Unlike SIG_IGN, a handler is not inherited by programs that a task starts. A task's forked children reset it.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager

from dibs.system.signals import HANG_UP, WAKING, blocked, reset_after_forks


def outlast_stop_signals() -> None:
    """Make SIGTERM and SIGHUP do nothing in this process."""
    signal.signal(signal.SIGTERM, _do_nothing)
    if HANG_UP != WAKING and signal.getsignal(HANG_UP) is signal.SIG_DFL:  # under nohup it is ignored already
        signal.signal(HANG_UP, _do_nothing)
    reset_after_forks({signal.SIGTERM, HANG_UP}, _reset)


@contextmanager
def keeping_stop_handlers() -> Iterator[None]:
    """Let an executor that is forked inside the block keep the handlers."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, HANG_UP)}
    with blocked(signal.SIGTERM), blocked(HANG_UP):
        yield
        for number, handler in handlers.items():
            if handler is not None:
                signal.signal(number, handler)


def _do_nothing(*_: object) -> None:
    pass


def _reset() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    if signal.getsignal(HANG_UP) is _do_nothing:
        signal.signal(HANG_UP, signal.SIG_DFL)
