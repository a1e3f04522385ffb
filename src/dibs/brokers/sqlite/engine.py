"""What one process has open for one broker: the file, its connections, the boards, the thread that waits."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from dibs.brokers.sqlite.consumer import SqliteConsumer
from dibs.brokers.sqlite.deadlocks import is_held, refuse_reentry
from dibs.brokers.sqlite.group_commit import GroupCommit
from dibs.brokers.sqlite.notifier import IdleWorkers
from dibs.brokers.sqlite.results import ResultWaiter, Waiters
from dibs.brokers.sqlite.store import Store
from dibs.errors import BrokerError
from dibs.process.closing import close_with


class SqliteEngine:
    """All that one process has open for one broker."""

    def __init__(self, store: Store, *, timeout: float) -> None:
        self.store = store
        try:
            with store.read():
                self.board = IdleWorkers(store.directory)
                self.waiters = Waiters(store.directory)
                self.commits = GroupCommit(store, self.board, timeout=timeout)
                self._connection = store.connect(synchronous="FULL")
        except BrokerError:
            store.close()
            raise
        #: Kept, so that one whose owner forgot it gives back its jobs at the end.
        self.consumers: list[SqliteConsumer] = []
        self._waiting: ResultWaiter | None = None

    def is_usable(self) -> bool:
        """Tell whether this is this process's own, and still the file at that path."""
        return self.store.pid == os.getpid() and not self.store.is_replaced

    def is_held(self) -> bool:
        """Tell whether the calling thread holds a lock that a send may need."""
        return is_held(self.commits.turn) or is_held(self.store.fair_lock.mutex) or is_held(self.store.lending)

    @contextmanager
    def connection(self) -> Iterator[sqlite3.Connection]:
        """Lend the connection for everything but sending, to one thread at a time."""
        refuse_reentry(self.store.lending)
        with self.store.lending:
            yield self._connection

    @contextmanager
    def snapshot(self) -> Iterator[sqlite3.Connection]:
        """Lend a connection whose reads all see the file as it is at the first of them."""
        with self.connection() as connection, self.store.read():
            connection.execute("BEGIN")
            try:
                self.store.in_transaction.add(connection)
                yield connection
            finally:
                self.store.in_transaction.discard(connection)
                connection.execute("ROLLBACK")

    def erase_log(self) -> None:
        """Try once to erase deleted jobs from the WAL. If that fails, later writes overwrite them."""
        with suppress(BrokerError), self.connection() as connection:
            self.store.erase_log(connection)

    def waiting(self, prefix: str) -> ResultWaiter:
        """Return what this process waits with for jobs of its namespace to end: a thread, from the first time on."""
        with self.store.lending:
            if self._waiting is None:
                self._waiting = ResultWaiter(self.store, self.waiters, prefix=prefix)
                close_with(self, self._waiting)
            return self._waiting

    def _close_store(self) -> None:
        """Close the store while no other thread enqueues or reads."""
        with self.commits.turn, self.store.lending:
            self.store.close()

    def close(self) -> None:
        """Close everything, consumers first. What a forked child has from its parent is only forgotten."""
        if self.store.pid != os.getpid():
            self.store.abandon()
            if self._waiting is not None:
                self._waiting.abandon()
            return
        with ExitStack() as stack:  # all of it, though one should fail
            stack.callback(self.board.close)
            stack.callback(self.waiters.close)
            stack.callback(self._close_store)
            if self._waiting is not None:
                stack.callback(self._waiting.close)
            for consumer in self.consumers:
                stack.callback(consumer.close)
