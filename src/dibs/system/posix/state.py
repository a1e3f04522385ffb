"""The state that a job can change on Linux and macOS."""

import _posixsubprocess
import os
import signal
import sys
from contextlib import suppress
from typing import Any

assert sys.platform != "win32"

#: The functions of `os` that change the working directory.
DIRECTORY_SETTERS = ("chdir", "fchdir")
#: The functions of `signal` that start a timer, and those that change a thread's signal mask.
TIMER_SETTERS, MASK_SETTERS = ("alarm", "setitimer"), ("pthread_sigmask",)
#: The functions that start a process, each with its module.
SPAWNERS = ((os, "fork"), (os, "posix_spawn"), (os, "posix_spawnp"), (os, "system"), (_posixsubprocess, "fork_exec"))

_TIMERS = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)


def rebind_spawners() -> None:
    """Make `subprocess` use the replacements of `SPAWNERS`. It keeps its own reference from its import."""
    if "subprocess" in sys.modules:
        vars(sys.modules["subprocess"])["_fork_exec"] = _posixsubprocess.fork_exec


def spawned_pid(result: Any) -> int:
    """Return the pid in the result of a function that starts a process. It is 0 in a forked child."""
    return int(result)


class SavedDirectory:
    """The working directory. It is found again even after a deployment has renamed it."""

    def __init__(self) -> None:
        self._descriptor = -1
        with suppress(PermissionError):  # `sudo -u` may start a worker in a directory that it cannot enter
            self._descriptor = os.open(os.curdir, getattr(os, "O_PATH", os.O_RDONLY))

    def is_current(self) -> bool:
        """Tell whether it is known to be the working directory now."""
        try:
            return os.path.samestat(os.stat(os.curdir), os.fstat(self._descriptor))  # noqa: PTH116
        except OSError:
            return False

    def restore(self) -> bool:
        """Make it the working directory. Return False if that is impossible."""
        try:
            os.fchdir(self._descriptor)
        except OSError, ValueError:
            return False
        return True


class SavedTimers:
    """The interval timers that are not running."""

    def __init__(self) -> None:
        self._idle = [timer for timer in _TIMERS if not signal.getitimer(timer)[0]]

    def restore(self) -> int:
        """Cancel those that have been started since, and return their number."""
        return sum(bool(signal.setitimer(timer, 0)[0]) for timer in self._idle)


class SavedMask:
    """The signal mask of the calling thread."""

    def __init__(self) -> None:
        self._mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())

    def restore(self) -> bool:
        """Give the calling thread this mask, and tell whether it had another."""
        return signal.pthread_sigmask(signal.SIG_SETMASK, self._mask) != self._mask
