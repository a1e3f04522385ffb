"""Begins and ends a write transaction, in whatever state the connection was left."""

import sqlite3
import threading
import time
from contextlib import suppress
from pathlib import Path

from dibs.brokers.sqlite.storage.deadlocks import TIMEOUT, OwnConnection, file_of, refuse_deadlock
from dibs.brokers.sqlite.storage.errors import Busy, is_busy
from dibs.system.blocking import POLL, has_green_threads


def begin(
    connection: sqlite3.Connection,
    deadline: float,
    timeout: float,
    *,
    is_hasty: bool = False,
    deadlock_timeout: float = TIMEOUT,
) -> None:
    """Begin a write transaction, and wait for other writers until `deadline` (monotonic).

    Args:
        connection: SQLite itself waits on it for `timeout`, or not at all if it is hasty.
        deadline: the end of the wait.
        timeout: in seconds.
        is_hasty: see above.
        deadlock_timeout: seconds that a hasty connection waits before it looks for a deadlock.

    Raises:
        Busy: another connection had the write lock until then.
        Deadlock: the calling thread has it.
    """
    if connection.in_transaction:  # an earlier rollback failed, with a broken disk for instance
        connection.execute("ROLLBACK")
    if is_hasty:
        if _begin_at_once(connection) or _begin_within(
            connection, min(deadlock_timeout, deadline - time.monotonic()), 0
        ):
            return
        refuse_deadlock(Path(file_of(connection)))
    left = deadline - time.monotonic()
    if is_hasty or left < timeout * 0.99 or has_green_threads():
        has_begun = _begin_within(connection, left, 0 if is_hasty else timeout)
    else:
        has_begun = _begin_at_once(connection)
    if not has_begun:
        raise Busy


def take_write_lock(connection: sqlite3.Connection) -> None:
    """Execute BEGIN IMMEDIATE, and record the thread for `refuse_deadlock`."""
    if isinstance(connection, OwnConnection):
        connection.writer = threading.get_ident()
    connection.execute("BEGIN IMMEDIATE")


def roll_back(connection: sqlite3.Connection) -> None:
    """End the transaction. Some errors have ended it already; if this fails, the next `begin` ends it."""
    if connection.in_transaction:
        with suppress(sqlite3.Error):
            connection.execute("ROLLBACK")


def _begin_within(connection: sqlite3.Connection, seconds: float, usual_timeout: float) -> bool:
    try:
        if has_green_threads():  # the lock's holder may be one of them
            return _begin_by_polling(connection, time.monotonic() + seconds)
        connection.execute(f"PRAGMA busy_timeout = {max(0, int(seconds * 1000))}")
        return _begin_at_once(connection)
    finally:
        connection.execute(f"PRAGMA busy_timeout = {int(usual_timeout * 1000)}")


def _begin_by_polling(connection: sqlite3.Connection, deadline: float) -> bool:
    connection.execute("PRAGMA busy_timeout = 0")
    while not _begin_at_once(connection):
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL)
    return True


def _begin_at_once(connection: sqlite3.Connection) -> bool:
    """Begin a write transaction within the connection's own timeout. False: another connection has the write lock."""
    try:
        take_write_lock(connection)
    except sqlite3.OperationalError as error:
        if is_busy(error):
            return False
        raise
    return True
