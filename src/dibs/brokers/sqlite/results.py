"""Wakes the callers that wait for jobs to end.

Each waiting process has a FIFO, a thread, and a word in a shared table, which is a mask of the awaited ids. After a
commit that ends jobs, the writer writes a byte to each FIFO whose mask matches. While no process waits, that costs
one read of mapped memory. A wake-up is only a hint: a waiting process also checks once a second.
"""

import threading
import time
from collections.abc import Collection, Mapping
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from pathlib import Path

from dibs.brokers.sql.gate import merges
from dibs.brokers.sql.ledger.watchers import FORGOTTEN, Watchers
from dibs.brokers.sqlite.notifier import SLOTS, Waiters, mask_of, waiter_fifo_path
from dibs.brokers.sqlite.storage.forking import NO_FORK
from dibs.brokers.sqlite.storage.store import Store
from dibs.errors import BrokerError, BrokerUnavailable
from dibs.ledger.job_info import Ending
from dibs.system.fifos import Fifo, claim_fifo
from dibs.system.polling import Waker, is_readable

#: Seconds between two checks without a wake-up: with a word in the table, and without one.
_POLL_EVERY, _POLL_OFTEN = 1.0, 0.5
#: The longest rest after a check that finds nothing, in seconds. Other jobs may share bits with the awaited ones and
#: cause constant wake-ups. The checks must then take at most half of the thread's time.
_LONGEST_REST = 0.005


class ResultWaiter:
    """Resolves the futures of one process. Thread-safe; a forked child must create its own."""

    def __init__(self, store: Store, waiters: Waiters, *, prefix: str) -> None:
        self._store = store
        #: The namespace with its dot, or "".
        self._prefix = prefix
        self._waiters = waiters
        self._lock = threading.Lock()
        self._watchers = Watchers()
        self._mask = 0
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="dibs-waiting", daemon=True)
        with store.read():
            self._connection = store.connect(synchronous="NORMAL")
            try:
                self._slot, self._waker = _take_slot(store.directory)
                try:
                    self._thread.start()
                except BaseException:
                    self._is_closed = True  # after an interruption, the thread may be running
                    self.abandon()
                    raise
            except BaseException:  # no descriptor or thread is available
                store.disconnect(self._connection)
                raise

    def watch(self, id: str) -> Future[Ending | None]:  # noqa: A002
        """See `Engine.watch`."""
        with self._lock:
            if self._is_closed:
                raise BrokerUnavailable(f"The broker of {self._store.path} is closed.")
            if not self._watchers:
                self._poke()  # the thread is sleeping without a timeout
            future = self._watchers.add(id)
            self._mask |= mask_of([id])
            self._write()  # before the check, so that any later settle wakes this process
        with suppress(InvalidStateError):  # a caller may be interrupted, so it resolves only its own future
            try:
                for ending in self._read([id]).values():
                    future.set_result(ending)
            except BrokerError as error:
                future.set_exception(error)
        return future

    def close(self) -> None:
        """Stop waiting. Pending futures get an error."""
        with self._lock:
            if self._is_closed:
                return
            self._poke()
            self._is_closed = True
        if threading.current_thread() is not self._thread:
            self._thread.join()
        if self._slot is not None:
            self._waiters.write(self._slot, 0)
        self.abandon()
        with NO_FORK.get():  # `watch` queries on its caller's thread, and closing a connection in use crashes Python
            self._store.disconnect(self._connection)
        self._watchers.fail(
            BrokerUnavailable(f"The broker of {self._store.path} was closed while waiting for a job.")
        )

    def abandon(self) -> None:
        """Close the files. A forked child does nothing else, because the word and the slot are its parent's."""
        self._waker.close()

    def _run(self) -> None:
        """Check the jobs after each wake-up, and periodically."""
        while True:
            with self._lock:
                if self._is_closed:
                    return
                ids = self._watchers.ids()
            timeout = (_POLL_OFTEN if self._slot is None else _POLL_EVERY) if ids else None
            is_woken = is_readable(self._waker, timeout)
            if is_woken:
                self._waker.clear()
            with self._lock:
                ids = self._renew_mask()  # also before the check
            begun = time.monotonic()
            if not ids:
                continue
            if self._poll(ids, is_checked=not is_woken):
                with self._lock:
                    self._renew_mask()
            else:
                time.sleep(min(time.monotonic() - begun, _LONGEST_REST))

    def _poll(self, ids: Collection[str], *, is_checked: bool) -> int:
        """Resolve the futures of the jobs among these that have ended, and return the number of those jobs."""
        try:
            ended = self._read(ids, is_checked=is_checked)
        except BrokerError as error:
            self._watchers.fail(error)
            return 0
        self._watchers.resolve(ended)
        return len(ended)

    def _read(self, ids: Collection[str], *, is_checked: bool = False) -> Mapping[str, Ending | None]:
        """Return the ends of the jobs among these that have ended.

        Args:
            ids: of the jobs.
            is_checked: verify that the file is still the one that was opened.
        """
        with NO_FORK.get(), self._store.read():  # a child forked meanwhile would wait for SQLite's mutexes for ever
            if self._is_closed:
                return {}
            if is_checked:
                self._store.check(self._connection)
            return merges.outcomes(self._connection, ids, prefix=self._prefix, missing=FORGOTTEN)

    def _renew_mask(self) -> list[str]:
        """Write the mask of the awaited jobs, and return their ids."""
        ids = self._watchers.ids()
        self._mask = mask_of(ids)
        self._write()
        return ids

    def _write(self) -> None:
        if self._slot is not None:
            self._waiters.write(self._slot, self._mask)

    def _poke(self) -> None:
        """Wake the thread. The caller holds the lock, because a closed descriptor may be another file's."""
        if not self._is_closed:
            self._waker.wake()


def _take_slot(directory: Path) -> tuple[int | None, Fifo | Waker]:
    """Return the first free slot with its FIFO. If no slot is free, return None and a private waker."""
    for slot in range(SLOTS):
        try:
            fifo = claim_fifo(waiter_fifo_path(directory, slot))
        except PermissionError:  # another user's
            continue
        if fifo is not None:
            return slot, fifo
    return None, Waker()
