"""A fair lock in front of SQLite's write lock.

SQLite sleeps up to 100 ms between tries. With this lock the kernel wakes the next writer at once, and the previous
writer cannot overtake it. The lock only gives fairness; SQLite's own lock gives correctness. A writer therefore
bypasses it after a timeout, for example if the holder is stopped or left a descriptor in a forked child.

It uses two files, because the kernel gives a free lock to the first process that asks. The next writer holds
`door` while it waits for `line`, which keeps later writers out.
"""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dibs.brokers.sqlite.storage.deadlocks import TIMEOUT, refuse_deadlock, refuse_reentry
from dibs.brokers.sqlite.storage.errors import Busy
from dibs.brokers.sqlite.storage.permissions import open_file
from dibs.process.interruptions import ensuring
from dibs.system.blocking import POLL, has_green_threads, is_held
from dibs.system.locks import lock, try_lock, unlock

#: Seconds until the lock is bypassed. A holder normally needs milliseconds.
_TIMEOUT = 1.0
#: The same while the lock is known to be stuck.
_SHORT_TIMEOUT = 0.01


class FairLock:
    """One process's handle on the lock of one database. Thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._files = (directory / "door", directory / "line")
        self._door, self._line = _open_both(*self._files)
        #: Held by the thread whose turn it is, or that waits for it.
        self.mutex = threading.RLock()
        self._timeout = _TIMEOUT
        self._waiting: _Waiter | None = None
        #: Whether the door may be locked through `_door`.
        self._is_at_door = False

    @contextmanager
    def turn(self, deadline: float, database: Path | None = None) -> Iterator[None]:
        """Wait for this thread's turn, at most until `deadline` (monotonic), and keep it inside the block.

        Raises:
            Busy: other threads of this process kept their turns until then.
            Deadlock: they wait for the calling thread's own lock on `database`, if that is given.
        """
        refuse_reentry(self.mutex)
        with ensuring(self.leave):
            self.enter(deadline, database)
            yield

    def enter(self, deadline: float, database: Path | None) -> None:
        """Begin a `turn` in a thread that has none. `leave` must follow, even if this raises."""
        if not self.mutex.acquire(blocking=False):
            self._wait_for_mutex(deadline, database)
        if not self._try_lock():
            self._wait(deadline)

    def leave(self) -> None:
        """Release whatever the calling thread holds. Safe to call twice."""
        if not is_held(self.mutex):
            return
        try:
            if self._is_at_door:
                unlock(self._door)
            unlock(self._line)
        except OSError, ValueError:
            pass  # the files are closed
        if self._waiting is not None:
            self._waiting.leave()
        self.mutex.release()

    def forget(self) -> None:
        """Close the files, which keep the parent's turn alive in a forked child. Safe to call twice."""
        if self._door >= 0:
            os.close(self._door)
            os.close(self._line)
            self._door = self._line = -1

    def close(self) -> None:
        """Close the files once no thread holds the lock."""
        with self.mutex:
            self.forget()

    def _wait_for_mutex(self, deadline: float, database: Path | None) -> None:
        if self.mutex.acquire(timeout=min(TIMEOUT, max(0.0, deadline - time.monotonic()))):
            return
        if database is not None:
            refuse_deadlock(database)
        if not self.mutex.acquire(timeout=max(0.0, deadline - time.monotonic())):
            raise Busy

    def _try_lock(self) -> bool:
        """Take the lock if no other process holds it or waits for it."""
        self._is_at_door = True
        is_locked = try_lock(self._door) and try_lock(self._line)
        unlock(self._door)
        self._is_at_door = False
        if is_locked:
            self._timeout = _TIMEOUT
        return is_locked

    def _wait(self, deadline: float) -> None:
        """Get the lock through a waiter, or bypass it."""
        waiter = self._waiting
        if waiter is not None and waiter.is_over:  # it got the lock, so the lock works
            self._timeout = _TIMEOUT
        if waiter is None or waiter.is_over or not waiter.is_alive():
            try:
                waiter = self._waiting = _Waiter(*self._files)
            except OSError:  # the directory was removed, so later processes lock other files
                return
            try:
                waiter.start()
            except RuntimeError:  # no thread can start, as during shutdown
                waiter.close()
                return
        is_reached = waiter.wait(min(self._timeout, max(0.0, deadline - time.monotonic())))
        self._timeout = _TIMEOUT if is_reached else _SHORT_TIMEOUT


class _Waiter(threading.Thread):
    """A thread that waits for the lock, because a file lock has no timeout.

    A writer that bypassed the lock reuses its waiter the next time, so a stuck lock costs one thread in all. A waiter
    that gets the lock when no writer wants it releases it.
    """

    def __init__(self, door: Path, line: Path) -> None:
        super().__init__(name="dibs-lock-waiter", daemon=True)
        self._door, self._line = _open_both(door, line)
        self._guard = threading.Lock()
        #: Released when the thread has got the lock.
        self._bell = threading.Lock()
        self._bell.acquire()
        self._is_wanted = True
        self._is_reached = False
        #: It got the lock and has released it, so it cannot be reused.
        self.is_over = False

    def run(self) -> None:
        """Wait at the door, then for the line."""
        try:
            _lock(self._door)
            _lock(self._line)
        finally:
            unlock(self._door)  # closing alone does not unlock while a forked child has a copy
            os.close(self._door)
            with self._guard:
                self._is_reached = True
                if not self._is_wanted:
                    self._give_up()
            self._bell.release()

    def wait(self, timeout: float) -> bool:
        """Wait for the lock. Return False after the timeout. `leave` must follow."""
        with self._guard:
            self._is_wanted = True
        self._bell.acquire(timeout=timeout)
        with self._guard:
            self._is_wanted = self._is_reached
            return self._is_reached

    def leave(self) -> None:
        """Release the lock, now or when the thread gets it."""
        with self._guard:
            self._is_wanted = False
            if self._is_reached:
                self._give_up()

    def close(self) -> None:
        """Close the files of a waiter that never started."""
        os.close(self._door)
        os.close(self._line)

    def _give_up(self) -> None:
        unlock(self._line)
        self.is_over, self._is_reached = True, False
        os.close(self._line)


def _lock(descriptor: int) -> None:
    if has_green_threads():
        while not try_lock(descriptor):
            time.sleep(POLL)
    else:
        lock(descriptor)


def _open_both(door: Path, line: Path) -> tuple[int, int]:
    first = open_file(door)
    try:
        return first, open_file(line)
    except OSError:
        os.close(first)
        raise
