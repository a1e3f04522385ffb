"""Signals on Linux and macOS."""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from operator import methodcaller

assert sys.platform != "win32"

#: Interrupts a blocking call. A process without a handler ignores it, so an unexpected one is harmless.
WAKING = signal.SIGURG
#: The terminal has closed.
HANG_UP = signal.SIGHUP
#: A child has exited.
CHILD_EXIT = signal.SIGCHLD
#: The operator asks for one executor more, or one fewer.
GROW, SHRINK = signal.SIGTTIN, signal.SIGTTOU

#: The C function behind `signal.pthread_sigmask`. An executor does not take its calls for a job's change of the mask.
_change_mask: Callable[[int, Iterable[int]], set[int]] = import_module("_signal").pthread_sigmask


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


def reset_after_forks(numbers: set[int], reset: Callable[[], None]) -> None:
    """Call `reset` in each child of Python's later forks, before any of these signals is delivered there.

    Python discards a signal that reaches an inherited handler right after the fork. A blocked one stays pending.
    """
    mask = _ForkMask(numbers)
    os.register_at_fork(before=mask.block, after_in_child=reset)
    for step in ("unblock", "forget"):
        # This runs no Python code, which a job's time limit could interrupt while the signals are blocked.
        handler = partial(methodcaller(step), mask)
        os.register_at_fork(after_in_parent=handler, after_in_child=handler)


class _ForkMask(threading.local):
    """The signals that a thread blocks only for its fork. Greenlets share a mask, and their forks can overlap."""

    def __init__(self, numbers: set[int]) -> None:
        self._numbers = numbers
        self._added: set[int] = set()
        self.unblock = partial(_change_mask, signal.SIG_UNBLOCK, self._added)
        self.forget = self._added.clear

    def block(self) -> None:
        self._added.update(self._numbers - _change_mask(signal.SIG_BLOCK, ()))
        _change_mask(signal.SIG_BLOCK, self._added)


def is_stop_blocked() -> bool:
    """Tell whether this thread blocks SIGINT, SIGTERM or SIGQUIT, as it does inside a C handler of that signal."""
    return bool(signal.pthread_sigmask(signal.SIG_BLOCK, ()) & {signal.SIGINT, signal.SIGTERM, signal.SIGQUIT})


def reset_inherited() -> None:
    """Unblock all signals, and give the stop signals their defaults. A program inherits blocked and ignored ones."""
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for number in (HANG_UP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_DFL)
