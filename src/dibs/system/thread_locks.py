"""Examines and releases the locks of threads."""

from __future__ import annotations

import threading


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
