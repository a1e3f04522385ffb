"""An SQLite database in memory: one connection, which threads use in turn. A forked child has its own copy.

The lock is reentrant, because a signal handler or finalizer can call dibs while its thread holds the lock.
A fork waits until no other thread uses a database. Otherwise the child would inherit half a transaction, and a lock
that is never released.
"""

from __future__ import annotations

import functools
import sqlite3
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from dibs.brokers.sqlite.job_table import JobConnection
from dibs.brokers.tables import schema
from dibs.errors import StoreUnusable
from dibs.system.forks import at_fork

#: Seconds that a fork waits for a thread that uses a database.
_FORK_TIMEOUT = 10.0

#: These are global because a fork handler cannot be unregistered. `_CREATING` guards the set and the templates.
_CREATING = threading.RLock()
_databases: weakref.WeakSet[Database] = weakref.WeakSet()
_held_for_fork: list[threading.RLock] = []


class _Connection(JobConnection):
    """Closes without a `ResourceWarning` when it is collected. The jobs must outlast `Broker.close`."""

    is_collected = False

    def __del__(self) -> None:
        self.is_collected = True
        self.close()


class Database:
    """Thread-safe. Use `connection` only inside `read` or `write`.

    Args:
        additions: statements that extend the schema.
    """

    def __init__(self, additions: tuple[str, ...] = ()) -> None:
        self.lock = threading.RLock()
        self._additions = additions
        self._is_in_use = False
        #: See `defer`.
        self._deferred: deque[Callable[[], object]] = deque()
        self._callbacks: list[Callable[[], object]] = []
        with _CREATING:
            self.connection = _copy_template(additions)
            _databases.add(self)

    @contextmanager
    def read(self) -> Iterator[None]:
        """Hold the lock, and translate the driver's errors."""
        callbacks: list[Callable[[], object]] = []
        try:
            with self.lock:
                was_in_use = self._is_in_use
                try:
                    self._is_in_use = True
                    if self.connection.is_collected:  # the caller is a finalizer, and the app is garbage too
                        self.connection = _copy_template(self._additions)
                    yield
                finally:
                    if not was_in_use:
                        try:
                            self._catch_up()
                        finally:
                            self._is_in_use = False
                            callbacks, self._callbacks = self._callbacks, []
        except sqlite3.Error as error:
            raise StoreUnusable(f"memory:// could not be used: {error}.") from error
        finally:
            for callback in callbacks:
                callback()

    @contextmanager
    def write(self, *, is_trial: bool = False) -> Iterator[None]:
        """Run a transaction, or a part of the one that a signal handler has interrupted. A trial is rolled back."""
        with self.read():
            self.connection.execute("SAVEPOINT write")
            is_kept = False
            try:
                yield
                is_kept = not is_trial
            finally:
                if self.connection.in_transaction:  # SQLite itself rolls back when memory runs out
                    if not is_kept:
                        self.connection.execute("ROLLBACK TO write")
                    self.connection.execute("RELEASE write")

    def is_interrupted(self) -> bool:
        """Tell whether this thread is in a transaction, or has deferred a write. Then a write must be deferred."""
        with self.lock:
            return self._is_in_use and bool(self._deferred or self.connection.in_transaction)

    def defer(self, write: Callable[[], object]) -> None:
        """Call `write` when the interrupted call ends, before another thread gets the lock."""
        self._deferred.append(write)

    def call_unlocked(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the current `read` has released the lock."""
        self._callbacks.append(callback)

    def _catch_up(self) -> None:
        if self.connection.in_transaction:  # Ctrl-C came just as a transaction began or ended
            self.connection.execute("ROLLBACK")
        while self._deferred:
            try:
                self._deferred[0]()  # it stays in the queue meanwhile, so that no later write overtakes it
            finally:
                self._deferred.popleft()


def _connect() -> _Connection:
    connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False, factory=_Connection)
    connection.execute("PRAGMA temp_store = MEMORY")  # a large sort would otherwise use a file
    return connection


@functools.cache
def _template(additions: tuple[str, ...]) -> _Connection:
    connection = _connect()
    schema.create(connection)
    for statement in additions:
        connection.execute(statement)
    return connection


def _copy_template(additions: tuple[str, ...]) -> _Connection:
    """Return an empty database. Copying is faster than creating the tables, and `deserialize` allows only 1 GiB."""
    connection = _connect()
    _template(additions).backup(connection)
    return connection


def _before_fork() -> None:
    _CREATING.acquire()
    _held_for_fork.extend(each.lock for each in list(_databases) if each.lock.acquire(timeout=_FORK_TIMEOUT))


def _after_fork() -> None:
    while _held_for_fork:
        _held_for_fork.pop().release()
    with suppress(RuntimeError):  # Ctrl-C interrupted `_before_fork`
        _CREATING.release()


at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
