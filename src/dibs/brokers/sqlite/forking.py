"""Makes open databases safe to use after a fork.

SQLite takes a file lock for a process's first connection and only counts the others. A forked child inherits the
count but not the lock, so another process could remove the -wal and -shm files that the child uses. The child
therefore takes these locks itself.

A mutex that another thread holds during the fork stays locked in the child for ever, including SQLite's own.
Python's fork therefore waits until no thread uses a database. A fork from C cannot wait. If it interrupts a
transaction, SQLite counts that transaction's locks in the child for ever, so the child must not use the database.
"""

from __future__ import annotations

import os
import sqlite3
import threading
import time
import weakref
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from dibs.brokers.sqlite.locks import writers
from dibs.errors import StoreUnusable
from dibs.system.forks import PerProcess, at_fork
from dibs.system.locks import hold_read_lock
from dibs.system.thread_locks import release_all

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


class _Owner(Protocol):
    #: Not `Connection.in_transaction`: in newer SQLite that blocks, with the GIL, while the connection waits.
    in_transaction: set[sqlite3.Connection]


class _Database(NamedTuple):
    """An open database."""

    path: Path
    #: Held by threads while they use it, in the order in which they take them.
    mutexes: Sequence[threading.RLock]
    #: The process that opened it.
    pid: int


#: The open databases, by their stores.
_opened: weakref.WeakKeyDictionary[_Owner, _Database] = weakref.WeakKeyDictionary()
#: The mutexes that are held during a fork.
_halted: list[threading.RLock] = []

#: Held during a fork, and by code that a fork must not interrupt. It is global because a fork handler cannot be
#: unregistered: one handler per broker would accumulate.
NO_FORK = PerProcess(threading.RLock)


def register(owner: _Owner, path: Path, mutexes: Sequence[threading.RLock]) -> None:
    """Protect this database in every later fork."""
    with NO_FORK.get():
        _opened[owner] = _Database(path, mutexes, os.getpid())


def unregister(owner: _Owner) -> None:
    """Stop protecting a closed or abandoned database."""
    _INHERITED.get()
    with NO_FORK.get():
        _opened.pop(owner, None)


def check_inherited(path: Path) -> None:
    """Lock the inherited databases. Raise `StoreUnusable` if this process cannot use the one at `path`."""
    if path in _INHERITED.get():
        raise StoreUnusable(
            f"This process was forked during a transaction on {path}, so SQLite cannot use that file here. Fork "
            "while no other thread calls dibs. With uWSGI, set lazy-apps = true."
        )


def _halt_all() -> None:
    """Wait until no thread uses a database, and block new uses."""
    NO_FORK.get().acquire()
    _halted.append(NO_FORK.get())
    begun = time.monotonic()
    for owner, database in list(_opened.items()):
        if database.pid == os.getpid():
            _halted.extend(mutex for mutex in database.mutexes if _halt(mutex, owner, database, begun))


def _halt(mutex: threading.RLock, owner: _Owner, database: _Database, begun: float) -> bool:
    while not mutex.acquire(timeout=_TIMEOUT):
        if time.monotonic() - begun > _timeout_for(owner, database):
            return False
    return True


def _timeout_for(owner: _Owner, database: _Database) -> float:
    """Return how many seconds a fork waits for the thread that uses this database."""
    if owner.in_transaction:
        return _LONG_TIMEOUT
    return _SOME_TIMEOUT if os.getpid() in writers(database.path) else 0.0


def _go_on() -> None:
    release_all(_halted)


def _take_over() -> set[Path]:
    """Lock the databases that this process has inherited. Return those that were in a transaction."""
    inherited = [(owner, database) for owner, database in list(_opened.items()) if database.pid != os.getpid()]
    for _, database in inherited:
        for suffix, first, count in _LOCKS:
            with suppress(OSError):  # it was removed
                hold_read_lock(f"{database.path}{suffix}", first, count)
    return {database.path for owner, database in inherited if owner.in_transaction}


_INHERITED = PerProcess(_take_over)
at_fork(before=_halt_all, after_in_parent=_go_on, after_in_child=_go_on)
at_fork(after_in_child=_INHERITED.get)  # at once, because the parent may close the database before the first use
