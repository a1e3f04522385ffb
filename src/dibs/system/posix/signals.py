"""Signals on Linux and macOS."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager

assert sys.platform != "win32"

#: Interrupts a blocking call. A process without a handler ignores it, so an unexpected one is harmless.
WAKING = signal.SIGURG
#: The terminal has closed.
HANG_UP = signal.SIGHUP
#: A child has exited.
CHILD_EXIT = signal.SIGCHLD
#: The operator asks for one executor more, or one fewer.
GROW, SHRINK = signal.SIGTTIN, signal.SIGTTOU


def accept(number: int) -> None:
    """Let other processes send this signal to this one. Here they always can."""


def wake_thread(thread: int) -> None:
    """Send `WAKING` to a thread of this process, which interrupts its blocking call."""
    signal.pthread_kill(thread, WAKING)


def signal_self(number: int) -> None:
    """Send a signal to this process, from any thread. Its handler runs on the main thread."""
    os.kill(os.getpid(), number)


@contextmanager
def blocked(number: int | None) -> Iterator[None]:
    """Block a signal for the calling thread inside the block. None blocks nothing."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {number} if number else ())
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def is_stop_blocked() -> bool:
    """Tell whether this thread blocks SIGINT, SIGTERM or SIGQUIT, as it does inside a C handler of that signal."""
    return bool(signal.pthread_sigmask(signal.SIG_BLOCK, ()) & {signal.SIGINT, signal.SIGTERM, signal.SIGQUIT})


def reset_inherited() -> None:
    """Unblock all signals, and give the stop signals their defaults. A program inherits blocked and ignored ones."""
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for number in (HANG_UP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
