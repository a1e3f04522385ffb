"""Keeps the state of a process from crossing a fork.

    locks = PerProcess(threading.RLock)
    with locks.get():  # free in a forked child, even if a thread of the parent held it

A fork from C, as uWSGI makes it, runs no handler of `at_fork`. Correctness must therefore rest on `PerProcess`.
"""

import functools
import mmap
import os
import sys
from collections.abc import Callable
from contextlib import suppress

#: MADV_WIPEONFORK, which the module `mmap` does not name. Source: madvise(2), since Linux 4.14.
_WIPE_ON_FORK = 18


def _map_wiped_word() -> memoryview | None:
    """Return a word that the kernel sets to 0 in a forked child, or None if it cannot."""
    if sys.platform == "linux":
        with suppress(OSError):
            page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
            page.madvise(_WIPE_ON_FORK)
            try:
                page.madvise(-1)
            except OSError:  # an emulator such as QEMU may accept any advice, and follow none
                return memoryview(page).cast("q")
    return None


#: The id of this process, or 0. It saves the system call of `os.getpid`, which each new job id would cost.
_KNOWN_PID = _map_wiped_word()


class PerProcess[T]:
    """A value of which each process has its own, made at first use. Thread-safe.

    A child keeps its parent's value alive, so that no finalizer closes anything that the parent uses.

    Args:
        make: returns a new value. If threads call it at once, all get the same one of its results.
    """

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[int, T] = {}

    def get(self) -> T:
        """Return the value of this process."""
        try:
            return self._values[os.getpid() if _KNOWN_PID is None else _KNOWN_PID[0]]
        except KeyError:
            pid = os.getpid()
        if _KNOWN_PID is not None:
            _KNOWN_PID[0] = pid
        return self._values[pid] if pid in self._values else self._values.setdefault(pid, self._make())


#: Tells a forked child from its parent, on Linux without the system call of `os.getpid`.
PID = PerProcess(os.getpid)
#: Does as `PID.get` in a fifth of the time, but may return 0 until this process has called that.
known_pid: Callable[[], int] = os.getpid if _KNOWN_PID is None else functools.partial(_KNOWN_PID.__getitem__, 0)


def at_fork(**handlers: Callable[[], object]) -> None:
    """Register handlers for Python's later forks: `before`, `after_in_parent` or `after_in_child`.

    None can be removed. On a system without `fork`, they are never called.
    """
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**handlers)
