"""File locks through `flock`. See `dibs.system.locks`."""

import fcntl
import os
import sys
from pathlib import Path

assert sys.platform != "win32"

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


def take_presence(path: Path) -> int | None:
    """Open the file and lock it."""
    descriptor = os.open(path, os.O_RDWR)
    if try_lock(descriptor):
        return descriptor
    os.close(descriptor)
    return None


def hold_read_lock(path: str, first: int, count: int) -> None:
    """Take a read lock on a range of bytes for the life of this process, or raise `OSError`."""
    # Never closed: that would release all locks that this process has on ranges of the file.
    descriptor = os.open(path, os.O_RDONLY)
    fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB, count, first)
