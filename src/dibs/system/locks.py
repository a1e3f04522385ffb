"""File locks, which the kernel releases when their holder dies.

`lock`, `try_lock` and `unlock` are exclusive and belong to an open file: two opens in one process conflict.
A process that inherits or receives the descriptor shares the lock, which lasts until `unlock` or until the last copy
is closed. The other functions concern locks on byte ranges, which SQLite uses. Those belong to a process.
`is_held` is for the locks of threads.
"""

from __future__ import annotations

import fcntl
import os
import threading
from pathlib import Path
from typing import Literal

_LOCKS = Path("/proc/locks")
_AT_ONCE = fcntl.LOCK_EX | fcntl.LOCK_NB


def lock(descriptor: int) -> None:
    """Lock a file. The wait has no timeout."""
    fcntl.flock(descriptor, fcntl.LOCK_EX)


def try_lock(descriptor: int) -> bool:
    """Lock a file. Return False if it is already locked through another open file."""
    try:
        fcntl.flock(descriptor, _AT_ONCE)
    except BlockingIOError:
        return False
    return True


def unlock(descriptor: int) -> None:
    """Release the lock, if it is held, for all processes that share the descriptor."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)


def hold_read_lock(path: str, first: int, count: int) -> None:
    """Take a read lock on a range of bytes for the life of this process, or raise `OSError`."""
    # Never closed: that would release all locks that this process has on ranges of the file.
    descriptor = os.open(path, os.O_RDONLY)
    fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, count, first)


def lock_holders(path: Path, kind: Literal["READ", "WRITE"], wanted: range) -> list[int]:
    """Return the pid for each lock of this kind on any byte in `wanted`. Empty if the holders are unknown.

    Source: proc(5), /proc/locks: "1: POSIX ADVISORY WRITE 5433 08:01:7864448 128 128". A waiter's line also has "->".
    """
    try:
        found = path.stat()
        lines = _LOCKS.read_text().splitlines()
    except OSError:
        return []
    file = f"{os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino}"
    pids = []
    for fields in (line.split() for line in lines):
        if len(fields) == 8 and fields[3] == kind and fields[5] == file:
            end = float("inf") if fields[7] == "EOF" else int(fields[7])
            if int(fields[6]) < wanted.stop and wanted.start <= end:
                pids.append(int(fields[4]))
    return pids


def is_held(lock: threading.RLock) -> bool:
    """Tell whether the calling thread holds `lock`."""
    return bool(lock._is_owned())  # type: ignore[attr-defined]  # noqa: SLF001 -- as threading.Condition does
