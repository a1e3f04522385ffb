"""The state that the dashboard keeps between requests. Each class is given its reads, and threads may share it.

Other slow reads use `dibs.process.cache`, whose callers wait for the read and never get an expired value.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial

import msgspec

from dibs.brokers.contract import QueueInfo
from dibs.errors import BrokerBusy, BrokerError
from dibs.ledger.ledger import Ledger
from dibs.ledger.statistics import MINUTE, Minute

#: Seconds for which a count is reused at least, so that concurrent requests share one.
_FRESH = 0.5
#: A count is also reused for this multiple of the time that it took.
_SHARE = 20.0
#: Seconds from which a read counts as slow.
_LONG = 0.02
#: Seconds for which an expired count may still be shown, while a slow one runs in the background.
_STALE = 10.0
#: Seconds that a call waits for another thread's read. A read can take minutes, and there are few threads.
_TIMEOUT = 2.0
#: How many minutes of queue depths are kept.
_MINUTES = 60
#: Seconds for which the names of the recorded tasks are reused, if listing them was slow.
_TASKS_FRESH = 30.0


class CountCache[T]:
    """The last count of queues or flows. A million jobs take long, so a slow count runs in the background."""

    def __init__(self, count: Callable[[], T], why_late: Callable[[float], str]) -> None:
        self._count = count
        self._why_late = why_late
        self._lock = threading.Lock()
        #: The last count, if any. `forget` replaces the list, which discards a count that began before.
        self._last: list[T] = []
        #: Its expiry by `time.monotonic`, and the seconds that it took.
        self._fresh_until = 0.0
        self._took = 0.0
        self._is_counting = False
        #: The start of the newest count, by `time.monotonic`.
        self._began = time.monotonic()

    def get(self) -> T:
        """Return a recent count. Raises the count's error, or `BrokerBusy` if another thread's takes too long."""
        with _holding(self._lock, lambda _: self._why_late(time.monotonic() - self._began)):
            last = next(iter(self._last), None)
            late = time.monotonic() - self._fresh_until
            if last is not None and (late < 0 or (self._is_counting and late < _STALE)):
                return last
            if last is not None and self._took > _LONG and late < _STALE:
                self._is_counting = True
                threading.Thread(target=self._refresh_in_background, name="dibs-dashboard-count", daemon=True).start()
                return last
            return self._refresh()

    def forget(self) -> None:
        """Make the next `get` count again. Does not wait for a running count."""
        self._last = []

    def _refresh_in_background(self) -> None:
        try:
            self._refresh()
        except BrokerError:
            self.forget()  # the next caller counts in its own thread, and gets the error
        finally:
            self._is_counting = False

    def _refresh(self) -> T:
        began, last = time.monotonic(), self._last
        self._began = began
        counted = self._count()
        last[:] = [counted]
        ended = time.monotonic()
        self._took = ended - began
        self._fresh_until = ended + min(max(_FRESH, _SHARE * self._took), _STALE / 2)
        return counted


class DepthSamples:
    """The number of waiting jobs per queue, from the last count of each minute in which a page was open."""

    def __init__(self) -> None:
        self._samples: deque[tuple[int, dict[str, int]]] = deque(maxlen=_MINUTES)

    def add(self, at: int, queues: Iterable[QueueInfo]) -> None:
        """Record a count. `at` is in ms since 1970."""
        depths = {queue.name: queue.ready for queue in queues}
        start = at - at % MINUTE
        if self._samples and self._samples[-1][0] == start:
            self._samples.pop()
        self._samples.append((start, depths))

    def merge_into(self, recorded: Iterable[Minute], since: int) -> list[Minute]:
        """Return the recorded minutes with the depths that were sampled since then, oldest first."""
        minutes = {(minute.start, minute.queue): minute for minute in recorded}
        samples = [(start, depths) for start, depths in tuple(self._samples) if start >= since - MINUTE]
        for start, depths in samples:
            for queue, depth in depths.items():
                known = minutes.get((start, queue)) or Minute(start=start, queue=queue)
                minutes[start, queue] = msgspec.structs.replace(known, depth=depth)
        return sorted(minutes.values(), key=lambda minute: minute.start)


class CountsByKey:
    """A `CountCache` for each of the keys that were used last."""

    def __init__(self, why_late: Callable[[float], str], *, size: int) -> None:
        self._cache_for = lru_cache(size)(lambda count, given: CountCache(partial(count, *given), why_late))
        self.forget = self._cache_for.cache_clear

    def get[T](self, count: Callable[..., T], *arguments: Hashable) -> T:
        """Return a recent result of this call, which is the key."""
        found: T = self._cache_for(count, arguments).get()
        return found


class FirstRead:
    """The first read of the ledger to its end, and its progress. On RabbitMQ it can take minutes."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._is_done = False
        #: How many records were read, and how many there are.
        self._progress = (0, 0)

    @property
    def is_running(self) -> bool:
        """Whether a thread is reading now."""
        return self._lock.locked()

    def complete(self, ledger: Ledger) -> None:
        """Read the ledger, unless that is done. Raises `BrokerBusy` if another thread's read takes too long."""
        if self._is_done:
            return
        with _holding(self._lock, self.why_late):
            ledger.on_progress = self._on_progress
            try:
                ledger.refresh()
            finally:
                ledger.on_progress = None
            self._is_done = True

    def why_late(self, seconds: float) -> str:
        """Return the reason to show when a request has waited for `seconds`."""
        read, total = self._progress
        if self._is_done or read >= total:
            return f"The broker has not answered for {seconds:.0f} seconds."
        return f"Reading the ledger for the first time: {read / total:.0%} of {total:,} records."

    def _on_progress(self, read: int, total: int) -> None:
        self._progress = (read, total)


class TaskNames:
    """The names of the tasks that have recorded jobs. They rarely change, so a slow list is reused for long."""

    def __init__(self) -> None:
        self.names: frozenset[str] = frozenset()
        self._fresh_until = 0.0

    @property
    def is_expired(self) -> bool:
        """Whether the names should be read again."""
        return time.monotonic() >= self._fresh_until

    def refresh(self, read: Callable[[], frozenset[str]]) -> None:
        """Replace the names."""
        began = time.monotonic()
        self.names = read()
        ended = time.monotonic()
        self._fresh_until = ended + _TASKS_FRESH if ended - began > _LONG else ended


@contextmanager
def _holding(lock: threading.Lock, why_late: Callable[[float], str]) -> Iterator[None]:
    if not lock.acquire(timeout=_TIMEOUT):
        raise BrokerBusy(why_late(_TIMEOUT))
    try:
        yield
    finally:
        lock.release()
