"""Detects that a thread is about to wait for a lock that it holds itself.

This happens when a signal handler or finalizer interrupts dibs, or when dibs reads for a framework's transaction on
the same file. dibs does not know the program's other connections, so a wait for one of them ends with the timeout.
"""

import os
import sqlite3
import threading
import weakref
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from dibs.brokers.contract import IN_TRANSACTION
from dibs.brokers.sqlite.fast_path import JobConnection
from dibs.errors import BrokerBusy
from dibs.system.blocking import is_held

#: Seconds that a send waits before it checks for a deadlock. Most waits are far shorter.
TIMEOUT = 0.25
_INTERRUPTED = (
    "A signal handler or finalizer interrupted this thread while dibs was using the database. Nothing was stored. "
    "Set a flag in the handler and call dibs after it has returned."
)


class OwnConnection(JobConnection):
    """A connection that dibs opened."""

    #: The thread that last tried to begin a write transaction.
    writer: int | None = None

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        _own_connections[id(self)] = self


_own_connections: weakref.WeakValueDictionary[int, OwnConnection] = weakref.WeakValueDictionary()


class Deadlock(BrokerBusy):
    """The calling thread holds the write lock. Other threads' sends are not affected."""


def refuse_reentry(lock: threading.RLock) -> None:
    """Raise `Deadlock` if the calling thread holds `lock`, which guards a connection that is in use."""
    if is_held(lock):
        raise Deadlock(_INTERRUPTED)


def refuse_deadlock(path: Path) -> None:
    """Raise `Deadlock` if the calling thread holds a lock that blocks a write to the database at `path`."""
    for own in _own_connections.valuerefs():
        if (connection := own()) and connection.writer == threading.get_ident() and _is_writing(connection, path):
            raise Deadlock(_INTERRUPTED)
    for lent in (each for each in IN_TRANSACTION.get() if isinstance(each, sqlite3.Connection)):
        if _is_writing(lent, path) or blocks_wal(lent, path):
            raise Deadlock(
                f"{path} is locked by this thread's own open transaction or unfinished query. Nothing was stored. "
                "Fetch all rows and commit first."
            )


def blocks_wal(connection: sqlite3.Connection, path: Path) -> bool:
    """Tell whether `path` is not in WAL mode yet, and the connection holds a lock that prevents the switch.

    Without a WAL, a checkpoint does nothing, but it is refused while its connection is reading.
    """
    try:
        cursor = connection.cursor()
        cursor.row_factory = None
        if path.samefile(file_of(connection)) and cursor.execute("PRAGMA journal_mode").fetchall() != [("wal",)]:
            cursor.execute("PRAGMA main.wal_checkpoint").fetchall()
    except (sqlite3.Error, OSError) as error:
        return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_LOCKED
    return False


def file_of(connection: sqlite3.Connection) -> str:
    """Return the path of a connection's main database; it is empty for a database in memory."""
    cursor = connection.cursor()
    cursor.row_factory = None
    return os.fsdecode(cursor.execute("PRAGMA database_list").fetchall()[0][2])


def _is_writing(connection: sqlite3.Connection, path: Path) -> bool:
    """Tell whether a connection holds the write lock of `path`, without changing its transaction.

    Python does not expose `sqlite3_txn_state`, but a backup is refused at once while its source is writing.
    """
    statuses = []

    def stop(status: int, *_: int) -> None:
        statuses.append(status)
        raise InterruptedError

    with suppress(sqlite3.Error, OSError):
        if connection.in_transaction and path.samefile(file_of(connection)):
            with closing(sqlite3.connect(":memory:")) as target:
                connection.backup(target, pages=1, progress=stop)
    return statuses in ([sqlite3.SQLITE_BUSY], [sqlite3.SQLITE_LOCKED])
