"""A worker's connection to a database file, with its lock, its wake-ups and its maintenance.

The connection commits without an fsync. If a power cut undoes a claim or a settle, the job only runs again.
Only a start mark is synced.
"""

import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

import msgspec

from dibs.brokers.faults import Rejected
from dibs.brokers.sql.claimed_rows import to_deliveries
from dibs.brokers.sql.engine import WorkerSession
from dibs.brokers.sql.job_table import Exchange
from dibs.brokers.sql.split_batch import Settled
from dibs.brokers.sql.workers import Receipt
from dibs.brokers.sqlite.consumer import fast_path
from dibs.brokers.sqlite.consumer.depths import SqliteDepths
from dibs.brokers.sqlite.consumer.low_space import Shortage
from dibs.brokers.sqlite.consumer.recovery import RegisteredWorker
from dibs.brokers.sqlite.liveness import snapshot_path
from dibs.brokers.sqlite.notifier import IdleWorkers, Waiters, queue_mask
from dibs.brokers.sqlite.session import SqliteSession
from dibs.brokers.sqlite.storage.errors import DiskFull
from dibs.brokers.sqlite.storage.store import Store
from dibs.brokers.tables.ledger.queue_stats import Begun
from dibs.errors import BrokerError
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import Delivery

#: Seconds that a claim or a settle waits for other writers. The supervisor tries again and loses nothing, but the
#: wait delays its signals, executors and timers. It is longer than the wait for a fair lock that is stuck.
_TIMEOUT = 2.0
#: Seconds between two erasures of finished private jobs from the WAL. Each costs a checkpoint.
_ERASE_EVERY = 2.0


class SqliteWorkerSession(SqliteSession, WorkerSession):
    """See `WorkerSession`. The names in `queues` include the namespace."""

    def __init__(self, store: Store, idle_workers: IdleWorkers, waiters: Waiters, queues: Sequence[str]) -> None:
        with store.read():
            connection = store.connect(synchronous="NORMAL")
        super().__init__(store, connection, idle_workers, waiters)
        self._mask = queue_mask(queues)
        self._depths = SqliteDepths(store)
        self._shortage = Shortage(store, connection)
        self._may_have_orphans = False
        self._has_private_remains = False
        self._next_erasure = 0.0
        try:
            self._worker = RegisteredWorker(store, connection, self, idle_workers, queues)
        except BrokerError:
            store.disconnect(connection)
            raise
        store.limit_waiting(connection, _TIMEOUT)
        self.id, self._slot = self._worker.id, self._worker.slot
        self.is_open = True

    def fileno(self) -> int:
        return self._worker.fileno()

    def sync(self) -> None:
        with self.read():
            self._store.sync(self._connection)

    def keep_open(self) -> Sequence[int]:
        """Return the lock, and the FIFO that other workers watch."""
        return self._worker.keep_open()

    def timeout(self) -> float:
        return self._worker.timeout()

    def maintain(self) -> bool:
        has_news = self._worker.maintain()
        self._may_have_orphans |= has_news
        return has_news

    def set_idle(self, *, is_idle: bool) -> None:
        """Update the idle-worker table."""
        if is_idle:
            self._idle_workers.wait(self._slot, self.id, self._mask)
        else:
            self._idle_workers.clear(self._slot)

    def is_idle(self) -> bool:
        return self._idle_workers.is_waiting(self._slot)

    def has_idle_worker(self, queue: str) -> bool:
        return self._idle_workers.has_idle_worker(queue)

    def exchange(self, request: Exchange) -> Sequence[Delivery] | None:
        """See `WorkerSession.exchange`. A lack of space and a rejected write are left to the ordinary calls."""
        if self._store.space.is_low:
            return None
        try:
            with self._store.write(self._connection, size=request.size):
                queue, claim = fast_path.exchange(self._connection, request)
                count = 0
                for group in claim.groups:
                    count += len(group.seqs)
                # Under the write lock, so the producer of any newer job finds this in the idle-worker table.
                self.set_idle(is_idle=count < request.limit)
        except fast_path.Declined, DiskFull, Rejected:
            return None
        if request.batch.ids:
            self._waiters.wake(request.batch.ids)
        if request.uncounted:
            self.count_depths(request.uncounted)
        request.is_cut = claim.is_cut
        # After the commit, because other workers may wait for the lock.
        return to_deliveries(claim.groups, queue.removeprefix(request.prefix), request.receipt) if count else []

    def claim(self, write: Callable[[int, bool], Sequence[Delivery]], limit: int) -> Sequence[Delivery]:
        return self._shortage.claim(write, limit)

    def settle(self, write: Callable[[Settled], list[Delivery]], outcomes: Settled) -> list[Delivery]:
        return self._shortage.settle(write, outcomes)

    def free_space(self, *, is_idle: bool) -> bool:
        return self._store.space.is_low and self._shortage.relieve(is_idle=is_idle)

    def erase_deleted(self) -> None:
        """Leave the erasure to `repair`, which limits its frequency."""
        self._has_private_remains = True

    def repair(self, held: Collection[Receipt]) -> None:
        """Catch up with restores, and erase finished private jobs from the WAL."""
        if self._may_have_orphans:
            self._may_have_orphans = False
            self._worker.requeue_orphans(held)
        now = time.monotonic()
        if self._has_private_remains and now >= self._next_erasure:
            self._next_erasure = now + _ERASE_EVERY
            self._has_private_remains = not self._store.erase_log(self._connection)

    def count_depths(self, minutes: Collection[Begun]) -> None:
        """Count on another thread."""
        self._depths.count(minutes)

    def publish_status(self, status: WorkerInfo) -> None:
        """Write the status to a file beside the database."""
        path = snapshot_path(self._store.directory, self.id)
        unfinished = path.with_suffix(".new")
        with suppress(OSError):  # it is only for display, and the next one follows in a second
            unfinished.write_bytes(msgspec.json.encode(status))
            unfinished.replace(path)

    def close(self) -> None:
        self.is_open = False
        self._depths.close()
        try:
            self._worker.leave()
            if self._has_private_remains:
                super().erase_deleted()
        finally:
            self._store.disconnect(self._connection)
