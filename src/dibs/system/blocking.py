"""Blocks a thread safely: releases its locks after an interruption, and keeps its long waits open to Ctrl-C.

Under gevent and eventlet, threads are greenlets, and a wait inside C stops all of them.
"""

import sys
import threading
import time
from collections.abc import Iterator
from types import BuiltinFunctionType

#: Seconds between two attempts of a greenlet that must not wait inside C.
POLL = 0.002
#: Seconds that Ctrl-C may be delayed on Windows, where no signal is handled while the main thread waits for a lock.
_SLICE = 0.1


def is_held(lock: threading.RLock) -> bool:
    """Tell whether the calling thread holds `lock`."""
    return bool(lock._is_owned())  # type: ignore[attr-defined]  # noqa: SLF001 -- as threading.Condition does


def release_if_held(lock: threading.RLock) -> None:
    """Release a lock if the calling thread holds it. After an interruption, only the lock itself knows that."""
    if is_held(lock):
        lock.release()


def release_all(locks: list[threading.RLock]) -> None:
    """Empty a list of held locks and release them, the last first. The first one guards the list."""
    held = locks[::-1]
    locks.clear()  # first: another thread fills it as soon as its guard is free
    for lock in held:
        lock.release()


def has_green_threads() -> bool:
    """Return whether `threading.Thread` starts a greenlet, which runs only while the others wait."""
    return not isinstance(threading.get_ident, BuiltinFunctionType)


def slices(timeout: float | None) -> Iterator[float | None]:
    """Yield the timeouts of one or more waits that together take `timeout` seconds. None means no limit."""
    if sys.platform == "win32":
        deadline = time.monotonic() + (float("inf") if timeout is None else timeout)
        while (left := deadline - time.monotonic()) > _SLICE:
            yield _SLICE
        timeout = max(0.0, left)
    yield timeout
