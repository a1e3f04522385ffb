"""An SQLite database in memory: one connection, which threads use in turn. A forked child has its own copy.

The lock is reentrant, because a signal handler or finalizer can call dibs while its thread holds the lock.
Python's fork waits until no other thread uses a database, because SQLite's mutexes would stay locked in the child.
A transaction that a fork from C or an interruption has left open is rolled back before the next use.
"""

import functools
import gc
import sqlite3
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from dibs.brokers.sqlite.fast_path import JobConnection
from dibs.brokers.tables import schema
from dibs.errors import StoreUnusable
from dibs.process.interruptions import ensuring, release_frames
from dibs.system.blocking import is_held, release_all
from dibs.system.forks import PerProcess, at_fork

#: Seconds that a fork waits for a thread that uses a database.
_FORK_TIMEOUT = 10.0

#: These are global because a fork handler cannot be unregistered. `_CREATING` guards the set and the templates.
_CREATING = PerProcess(threading.RLock)
_databases: weakref.WeakSet[MemoryDatabase] = weakref.WeakSet()
_held_for_fork: list[threading.RLock] = []


class _Connection(JobConnection):
    """Closes without a `ResourceWarning` when it is collected. The jobs must outlast `Broker.close`."""

    is_collected = False

    def __del__(self) -> None:
        self.is_collected = True
        self.close()


class _Use:
    """The state of one process's calls."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.is_in_use = False
        #: See `MemoryDatabase.defer`.
        self.deferred: deque[Callable[[], object]] = deque()
        #: See `MemoryDatabase.call_unlocked`.
        self.callbacks: deque[Callable[[], object]] = deque()

    def call_back(self) -> None:
        """Run the callbacks, unless this thread still holds the lock. Each is removed only after it has run."""
        if self.callbacks and not is_held(self.lock):
            for callback in self.callbacks.copy():
                callback()
                with suppress(ValueError):  # another thread has run it too
                    self.callbacks.remove(callback)


class MemoryDatabase:
    """Thread-safe. Use `connection` only inside `read` or `write`.

    Args:
        additions: statements that extend the schema.
    """

    def __init__(self, additions: tuple[str, ...] = ()) -> None:
        self._additions = additions
        self._use = PerProcess(_Use)
        with _CREATING.get():
            self.connection = _copy_template(additions)
            _databases.add(self)

    @property
    def lock(self) -> threading.RLock:
        """Held by the thread that uses the database."""
        return self._use.get().lock

    @contextmanager
    def read(self) -> Iterator[None]:
        """Hold the lock, and translate the driver's errors."""
        use = self._use.get()
        try:
            with ensuring(use.call_back), use.lock:
                if use.is_in_use:
                    yield
                    return
                with ensuring(functools.partial(self._end_use, use)):
                    use.is_in_use = True
                    if self.connection.is_collected:  # the caller is a finalizer, and the app is garbage too
                        self.connection = _copy_template(self._additions)
                    self._catch_up(use)
                    yield
        except sqlite3.Error as error:
            raise StoreUnusable(f"memory:// could not be used: {error}.") from error

    @contextmanager
    def write(self, *, rolls_back: bool = False) -> Iterator[None]:
        """Run a transaction, or a part of the one that a signal handler has interrupted. `rolls_back` undoes it."""
        with self.read():
            self.connection.execute("SAVEPOINT write")
            is_kept = False
            try:
                yield
                is_kept = not rolls_back
            except BaseException as error:
                release_frames(error)  # a cursor with unread rows of a write would fail the RELEASE
                raise
            finally:
                if self.connection.in_transaction:  # SQLite itself rolls back when memory runs out
                    if not is_kept:
                        self.connection.execute("ROLLBACK TO write")
                    self.connection.execute("RELEASE write")

    def is_interrupted(self) -> bool:
        """Tell whether this thread is in a transaction, or has deferred a write. Then a write must be deferred."""
        use = self._use.get()
        with use.lock:
            return use.is_in_use and bool(use.deferred or self.connection.in_transaction)

    def defer(self, write: Callable[[], object]) -> None:
        """Call `write` when the interrupted call ends, before another thread gets the lock."""
        self._use.get().deferred.append(write)

    def call_unlocked(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the current `read` has released the lock. It may be called more than once."""
        self._use.get().callbacks.append(callback)

    def _end_use(self, use: _Use) -> None:
        try:
            self._catch_up(use)
        finally:
            use.is_in_use = False

    def _catch_up(self, use: _Use) -> None:
        if self.connection.in_transaction:
            # A thread that a fork has ended may have unread rows of a write, which would fail every savepoint.
            for referrer in gc.get_referrers(self.connection):
                if isinstance(referrer, sqlite3.Cursor):
                    referrer.close()
            self.connection.execute("ROLLBACK")
        while use.deferred:
            try:
                use.deferred[0]()  # it stays in the queue meanwhile, so that no later write overtakes it
            finally:
                use.deferred.popleft()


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
    _CREATING.get().acquire()
    _held_for_fork.append(_CREATING.get())
    _held_for_fork.extend(each.lock for each in list(_databases) if each.lock.acquire(timeout=_FORK_TIMEOUT))


def _after_fork() -> None:
    release_all(_held_for_fork)


at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
