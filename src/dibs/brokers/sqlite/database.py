"""The resources that one process has open for one database file."""

import math
import os
import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager

from dibs.brokers.sqlite.group_commit import GroupCommit
from dibs.brokers.sqlite.notifier import IdleWorkers, Waiters
from dibs.brokers.sqlite.session import SqliteSession
from dibs.brokers.sqlite.storage.deadlocks import refuse_reentry
from dibs.brokers.sqlite.storage.errors import UNKNOWN_HOLDER
from dibs.brokers.sqlite.storage.store import Store
from dibs.errors import BrokerBusy, BrokerError, BrokerUnavailable
from dibs.process.closing import close_with
from dibs.process.deadlines import limited
from dibs.process.interruptions import ensuring
from dibs.system.blocking import is_held, release_if_held
from dibs.system.forks import PID
lazy from dibs.brokers.sqlite.consumer.worker_session import SqliteWorkerSession
lazy from dibs.brokers.sqlite.results import ResultWaiter


class OpenDatabase:
    """The store, the wake-up tables, the sessions, and the thread that waits for results."""

    def __init__(self, store: Store, *, timeout: float) -> None:
        self.store = store
        tables = ExitStack()
        try:
            with store.read():
                self.idle_workers = tables.enter_context(closing(IdleWorkers(store.directory)))
                self.waiters = tables.enter_context(closing(Waiters(store.directory)))
                self.commits = GroupCommit(store, self.idle_workers, timeout=timeout)
                self._connection = store.connect(synchronous="FULL")
        except BrokerError:
            tables.close()
            store.close()
            raise
        #: For everything but sending. Use it only while `store.lending` is held.
        self.session = SqliteSession(store, self._connection, self.idle_workers, self.waiters)
        self._second: sqlite3.Connection | None = None
        #: Kept, so that a consumer that was never closed still returns its jobs at the end.
        self._workers: list[SqliteWorkerSession] = []
        self._waiting: ResultWaiter | None = None
        self._is_closing = False

    def is_usable(self) -> bool:
        """Tell whether this process opened the file, and the file is still at its path."""
        return self.store.pid == PID.get() and not self.store.is_replaced

    def is_held(self) -> bool:
        """Tell whether the calling thread holds a lock that a send may need."""
        store = self.store
        has_lock = is_held(self.commits.turn) or is_held(store.fair_lock.mutex) or is_held(store.lending)
        return has_lock and store.pid == os.getpid()  # a child's thread may get the id of one of its parent's

    @contextmanager
    def connection(self) -> Iterator[sqlite3.Connection]:
        """Lend the connection for everything but sending, to one thread at a time."""
        lending, timeout = self.store.lending, limited(math.inf)
        refuse_reentry(lending)
        with ensuring(lambda: release_if_held(lending)):
            if not lending.acquire(timeout=timeout if timeout < threading.TIMEOUT_MAX else -1):
                raise BrokerBusy(f"Another thread is still waiting for {self.store.path}. {UNKNOWN_HOLDER}")
            yield self._connection

    @contextmanager
    def snapshot(self) -> Iterator[sqlite3.Connection]:
        """Lend a connection whose reads all see the file as it is at the first of them."""
        store = self.store
        with store.read(), self._reader() as connection, ensuring(lambda: store.end_transaction(connection)):
            connection.execute("BEGIN")
            store.in_transaction.add(connection)
            yield connection

    @contextmanager
    def _reader(self) -> Iterator[sqlite3.Connection]:
        """Lend the shared connection, or else a second one.

        The thread that has the shared one may be waiting for the write lock of the calling thread's transaction.
        """
        store = self.store
        refuse_reentry(store.lending)
        refuse_reentry(store.reading)
        with ensuring(lambda: release_if_held(store.lending)):
            if store.lending.acquire(blocking=False):
                yield self._connection
                return
        with store.reading:
            if self._is_closing:
                raise BrokerUnavailable(f"The broker of {store.path} is closed.")
            self._second = self._second or store.connect(synchronous="FULL")
            yield self._second

    def join(self, queues: Sequence[str]) -> SqliteWorkerSession:
        worker = SqliteWorkerSession(self.store, self.idle_workers, self.waiters, queues)
        self._workers = [known for known in self._workers if known.is_open] + [worker]
        return worker

    def waiting(self, prefix: str) -> ResultWaiter:
        """Return the waiter for the jobs of a namespace. The first call starts its thread."""
        with self.store.reading:
            if self._is_closing:
                raise BrokerUnavailable(f"The broker of {self.store.path} is closed.")
            if self._waiting is None:
                self._waiting = ResultWaiter(self.store, self.waiters, prefix=prefix)
                close_with(self, self._waiting)
            return self._waiting

    def _close_waiting(self) -> None:
        """Close the waiter, and keep other threads from starting one."""
        with self.store.reading:
            self._is_closing = True
        if self._waiting is not None:
            self._waiting.close()

    def _close_store(self) -> None:
        """Close the store while no other thread enqueues or reads."""
        with self.commits.turn, self.store.reading, self.store.lending:
            self.store.close()

    def close(self) -> None:
        """Close everything, the workers first. A forked child only abandons its parent's resources."""
        if self.store.pid != os.getpid():
            self.store.abandon()
            if self._waiting is not None:
                self._waiting.abandon()
            return
        with ExitStack() as stack:  # runs every step, even if one fails
            stack.callback(self.idle_workers.close)
            stack.callback(self.waiters.close)
            stack.callback(self._close_store)
            stack.callback(self._close_waiting)
            for worker in self._workers:
                if worker.is_open:
                    stack.callback(worker.close)
