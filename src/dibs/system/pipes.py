"""Lets several processes take turns in writing to one pipe or socket.

The locks are on bytes of the pipe itself. They belong to a process, and the kernel releases them when it dies.
"""

import select
import signal
import sys
from contextlib import suppress

if sys.platform == "linux":
    import fcntl
    from select import poll  # bound before gevent can patch it

#: Whether the locks and marks below work on this system. Elsewhere they do nothing.
CAN_TAKE_TURNS = sys.platform == "linux"
if sys.platform == "linux":
    #: A write of at most this size is never interleaved with another, and does not block after `has_room`.
    ATOMIC_BYTES = select.PIPE_BUF
    #: The values for `set_mark` other than 0.
    MARKS = (signal.SIGURG, signal.SIGWINCH, signal.SIGCHLD)
else:
    ATOMIC_BYTES, MARKS = 512, (1, 2, 3)


def has_room(descriptor: int, timeout: float) -> bool:
    """Tell whether the pipe becomes writable within this time."""
    is_writable = True
    if sys.platform == "linux":
        waiting = poll()
        waiting.register(descriptor, select.POLLOUT)
        is_writable = bool(waiting.poll(timeout * 1000))
    return is_writable


def lock_byte(descriptor: int, byte: int) -> None:
    """Lock one byte without waiting.

    Raises:
        BlockingIOError: another process holds it.
        OSError: this pipe cannot be locked.
    """
    if sys.platform == "linux":
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, byte)


def unlock_bytes(descriptor: int, first: int, count: int = 1) -> None:
    """Release those of these bytes that this process holds."""
    if sys.platform == "linux":
        with suppress(OSError):  # an emulation of Linux may have no locks on pipes
            fcntl.lockf(descriptor, fcntl.LOCK_UN, count, first)


def set_mark(descriptor: int, mark: int) -> None:
    """Store a value for all writers. It is the descriptor's I/O signal, which has no effect without `O_ASYNC`."""
    if sys.platform == "linux":
        with suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, mark)


def get_mark(descriptor: int) -> int:
    """Return the value that a writer stored last, or 0."""
    if sys.platform == "linux":
        with suppress(OSError):
            return fcntl.fcntl(descriptor, fcntl.F_GETSIG)
    return 0
