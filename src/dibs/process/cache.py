"""A value that is read again on demand, but less often the longer reading it takes."""

import threading
import time
from collections.abc import Callable, Hashable
from typing import Any

from dibs.errors import BrokerBusy
from dibs.process.interruptions import ensuring
from dibs.system.blocking import release_if_held

#: A value is reused for this multiple of the time that reading took, and for at most so many seconds.
_FACTOR, _LONGEST = 20.0, 15.0
#: Seconds that a call waits for another thread's read.
_TIMEOUT = 5.0


class Cached[T]:
    """Shares an expensive read of the broker between threads."""

    def __init__(self, read: Callable[[], T]) -> None:
        self.read = read
        self._lock = threading.RLock()
        #: The value and its expiry. `forget` replaces the list, which discards a read that began before.
        self._last: list[tuple[T, float]] = []

    def get(self) -> T:
        """Return the value. Raises the read's error, or `BrokerBusy` if another thread's read takes too long."""
        with ensuring(lambda: release_if_held(self._lock)):
            if not self._lock.acquire(timeout=_TIMEOUT):
                raise BrokerBusy(f"The broker has not answered for {_TIMEOUT:.0f} seconds.")
            began, last = time.monotonic(), self._last
            if not last or began >= last[0][1]:
                value, ended = self.read(), time.monotonic()
                last[:] = [(value, ended + min(_FACTOR * (ended - began), _LONGEST))]
            return last[0][0]

    def forget(self) -> None:
        """Make the next `get` read again."""
        self._last = []


class CachedByKey:
    """A `Cached` for each key. It starts over when it is full."""

    def __init__(self, *, size: int) -> None:
        self._size = size
        self._entries: dict[Hashable, Cached[Any]] = {}

    def get[T](self, key: Hashable, read: Callable[[], T]) -> T:
        """Return the value for a key. An expired value is read with the newest `read`."""
        entries = self._entries
        if key not in entries and len(entries) >= self._size:
            entries.clear()
        cached: Cached[T] = entries.setdefault(key, Cached(read))
        cached.read = read  # the same key can mean another query by now, as a range of "3h" does
        return cached.get()

    def forget(self) -> None:
        """Make the next `get` of each key read again."""
        self._entries = {}
