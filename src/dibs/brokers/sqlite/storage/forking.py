"""Makes open databases safe to use after a fork.

SQLite takes a file lock for a process's first connection and only counts the others. A forked child inherits the
count but not the lock, so another process could remove the -wal and -shm files that the child uses. The child
therefore takes these locks itself.

A mutex that another thread holds during the fork stays locked in the child for ever, including SQLite's own.
Python's fork therefore waits until no thread uses a database. A fork from C cannot wait. If it interrupts a
transaction or the opening of a file, SQLite counts those locks in the child for ever, so the child must not use the
database.
"""

import os
import sqlite3
import threading
import time
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from dibs.brokers.sqlite.storage.locks import writers
from dibs.errors import StoreUnusable
from dibs.process.interruptions import ensuring
from dibs.system.blocking import release_all
from dibs.system.fork_guard import delaying_forks
from dibs.system.forks import PerProcess, at_fork
from dibs.system.locks import hold_read_lock
from dibs.system.thread_stacks import calls, innermost_frames

#: The read locks of a process with an open database: the file's suffix, the first byte and the length.
#: Sources: SHARED_FIRST and SHARED_SIZE in SQLite's os.h, UNIX_SHM_DMS in its os_unix.c.
_LOCKS = (("", 0x40000002, 510), ("-shm", 128, 1))

#: Seconds that a fork waits for a thread that may itself wait for another process.
_TIMEOUT = 0.5
#: The same if a transaction has begun.
_LONG_TIMEOUT = 10.0
#: The same if this process holds the write lock without such a transaction: for a single statement, or in a
#: transaction of the program's own, which may be the forking thread's.
_SOME_TIMEOUT = 2.0
_POLL = 0.001
#: The only modules on the stack of a thread of dibs that is not running a task.
_IDLE_MODULES = {"dibs", "threading", "queue", "contextlib"}


class _Opener(Protocol):
    #: Not `Connection.in_transaction`: in newer SQLite that blocks, with the GIL, while the connection waits.
    in_transaction: set[sqlite3.Connection]


class _Database(NamedTuple):
    """An open database."""

    path: Path
    #: Held by threads while they use it, in the order in which they take them. The last is a writer's turn.
    mutexes: Sequence[threading.RLock]
    #: The process that opened it.
    pid: int


class _Use(NamedTuple):
    """A thread's use of a database without the mutexes of a store."""

    path: Path
    pid: int
    thread: int


#: The blocks of `using` that are running.
_uses: dict[object, _Use] = {}
#: The open databases, by their stores.
_opened: weakref.WeakKeyDictionary[_Opener, _Database] = weakref.WeakKeyDictionary()
#: The mutexes that are held during a fork.
_halted: list[threading.RLock] = []

#: Held during a fork, and by code that a fork must not interrupt. It is global because a fork handler cannot be
#: unregistered: one handler per broker would accumulate.
NO_FORK = PerProcess(threading.RLock)


def register(opener: _Opener, path: Path, mutexes: Sequence[threading.RLock]) -> None:
    """Protect this database in every later fork."""
    with NO_FORK.get():
        _opened[opener] = _Database(path, mutexes, os.getpid())


def unregister(opener: _Opener) -> None:
    """Stop protecting a closed or abandoned database."""
    _INHERITED.get()
    with NO_FORK.get():
        _opened.pop(opener, None)


@contextmanager
def using(path: Path) -> Iterator[None]:
    """Protect a use of the database that holds no mutex of a store: opening it, or the caller's own connection."""
    key = object()
    with ensuring(lambda: _uses.pop(key, None)):
        with NO_FORK.get(), delaying_forks():  # a fork that began before this module's import holds only the second
            _uses[key] = _Use(path, os.getpid(), threading.get_ident())
        yield


def is_inherited(path: Path) -> bool:
    """Tell whether this process was forked from one that had the database at `path` open."""
    return path in _INHERITED.get()


def check_inherited(path: Path) -> None:
    """Lock the inherited databases. Raise `StoreUnusable` if this process cannot use the one at `path`."""
    if _INHERITED.get().get(path):
        raise StoreUnusable(
            f"This process was forked during a transaction on {path}, or while that file was being opened. SQLite "
            "cannot use it here. Fork while no other thread calls dibs. With uWSGI, set lazy-apps = true."
        )


def _halt_all() -> None:
    """Wait until no thread uses a database, and block new uses."""
    begun = time.monotonic()
    NO_FORK.get().acquire()
    while _is_in_use(time.monotonic() - begun):
        NO_FORK.get().release()  # the other thread may need it to finish
        time.sleep(_POLL)
        NO_FORK.get().acquire()
    _halted.append(NO_FORK.get())
    begun = time.monotonic()
    for opener, database in list(_opened.items()):
        if database.pid == os.getpid():
            _halted.extend(mutex for mutex in database.mutexes if _halt(mutex, opener, database, begun))


def _is_in_use(waited: float) -> bool:
    """Tell whether a fork must wait longer for a thread inside `using`, or in the program's own transaction."""
    pid = os.getpid()
    if any(use.pid == pid and use.thread != threading.get_ident() for use in list(_uses.values())):
        return waited < _SOME_TIMEOUT
    paths = [database.path for database in list(_opened.values()) if database.pid == pid]
    return waited < _TIMEOUT and not _is_only_thread() and any(pid in writers(path) for path in paths)


def _is_only_thread() -> bool:
    """Tell whether no other thread is running the program's code."""
    frames = innermost_frames()
    frames.pop(threading.get_ident(), None)
    for top in frames.values():
        modules = {frame.f_globals.get("__name__", "").partition(".")[0] for frame in calls(top)}
        if "dibs" not in modules or not modules <= _IDLE_MODULES:
            return False
    return True


def _halt(mutex: threading.RLock, opener: _Opener, database: _Database, begun: float) -> bool:
    while not mutex.acquire(timeout=_TIMEOUT):
        if time.monotonic() - begun > _timeout_for(opener, database):
            return False
    return True


def _timeout_for(opener: _Opener, database: _Database) -> float:
    """Return how many seconds a fork waits for the thread that uses this database."""
    if opener.in_transaction:
        return _LONG_TIMEOUT
    return _SOME_TIMEOUT if os.getpid() in writers(database.path) else 0.0


def _go_on() -> None:
    release_all(_halted)


def _take_over() -> dict[Path, bool]:
    """Lock the databases that this process has inherited. Return for each whether the fork interrupted its use."""
    inherited = [(opener, database) for opener, database in list(_opened.items()) if database.pid != os.getpid()]
    for _, database in inherited:
        for suffix, first, count in _LOCKS:
            with suppress(OSError):  # it was removed
                hold_read_lock(f"{database.path}{suffix}", first, count)
    interrupted = [database.path for opener, database in inherited if _was_writing(opener, database)]
    interrupted += [use.path for use in list(_uses.values()) if use.pid != os.getpid()]
    return {database.path: False for _, database in inherited} | dict.fromkeys(interrupted, True)


def _was_writing(opener: _Opener, database: _Database) -> bool:
    """Tell whether the fork may have interrupted a transaction. A fork from C has not waited for the writer."""
    if opener.in_transaction or _halted:
        return bool(opener.in_transaction)
    is_free = database.mutexes[-1].acquire(blocking=False)
    if is_free:
        database.mutexes[-1].release()
    return not is_free


_INHERITED = PerProcess(_take_over)
at_fork(after_in_child=_INHERITED.get)  # at once, because the parent may close the database before the first use
at_fork(before=_halt_all, after_in_parent=_go_on, after_in_child=_go_on)
