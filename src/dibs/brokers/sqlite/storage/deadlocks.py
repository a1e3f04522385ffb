"""Detects that a thread is about to wait for a lock that it holds itself.

This happens when a program enqueues inside its own transaction on the same file, or when a signal handler or
finalizer interrupts dibs. SQLite does not know threads, so the process's connection objects are examined. A wait is
refused only if it cannot end.
"""

import gc
import os
import sqlite3
import threading
import weakref
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from dibs.brokers.contract import READ_ON
from dibs.brokers.sqlite.fast_path import JobConnection
from dibs.errors import BrokerBusy
from dibs.system.blocking import is_held
from dibs.system.thread_stacks import calls, innermost_frames

#: Seconds that a send waits before it checks for a deadlock. The check walks the heap; most waits are far shorter.
TIMEOUT = 0.25
#: The only modules on the stack of a thread of dibs that is not running a task.
_IDLE_MODULES = {"dibs", "threading", "queue", "contextlib"}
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


#: Spares a signal handler the walk over the heap.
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
    kinds = set(_with_subclasses(sqlite3.Connection)) - {OwnConnection}
    announced = None if (reading := READ_ON.get()) is None else reading.connection.connection
    for found in gc.get_referrers(*kinds):
        if type(found) not in kinds or not (found is announced or _is_ours(found)):
            continue
        if _is_writing(found, path):
            raise Deadlock(
                f"{path} is locked by this thread's own open transaction. Nothing was stored. Commit first, or "
                "store the job in that transaction with app.enqueue_in(connection, [task.prepare(...)])."
            )
        if blocks_wal(found, path):
            raise Deadlock(
                f"dibs cannot switch {path} to WAL mode during this thread's own unfinished query or transaction. "
                "Nothing was stored. Fetch all rows and commit first, or use app.enqueue_in()."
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


def _with_subclasses(kind: type[object]) -> Iterator[type]:
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)


def _is_ours(connection: sqlite3.Connection) -> bool:
    """Tell whether no thread but the calling one can end a transaction on one of the program's connections."""
    if not _is_usable(connection):
        return False
    if is_only_thread():
        return True
    answers: list[bool] = []  # `check_same_thread` cannot be read, only tried
    other = threading.Thread(target=lambda: answers.append(_is_usable(connection)), name="dibs-probe")
    with suppress(RuntimeError):  # no thread can be started
        other.start()
        other.join()
    return answers == [False]


def _is_usable(connection: sqlite3.Connection) -> bool:
    try:
        sqlite3.Connection.cursor(connection)
    except sqlite3.ProgrammingError:  # closed, or bound to another thread
        return False
    return True


def is_only_thread() -> bool:
    """Tell whether no other thread is running the program's code."""
    frames = innermost_frames()
    frames.pop(threading.get_ident(), None)
    for top in frames.values():
        modules = {frame.f_globals.get("__name__", "").partition(".")[0] for frame in calls(top)}
        if "dibs" not in modules or not modules <= _IDLE_MODULES:
            return False
    return True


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
