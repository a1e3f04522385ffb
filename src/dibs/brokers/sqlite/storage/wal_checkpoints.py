"""Copies the WAL into the database after this process has written enough to it.

Before SQLite 3.51.3, a checkpoint that overlaps with another connection's commit can corrupt the WAL
(https://sqlite.org/wal.html#walresetbug). Automatic checkpoints are therefore off. This module holds the write lock
during a checkpoint, so no commit overlaps, even from a process that skipped the fair lock or from another program.
"""

import operator
import sqlite3
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import cast

from dibs.brokers.sqlite.storage.files import Files
from dibs.brokers.sqlite.storage.transactions import roll_back, take_write_lock
from dibs.process.interruptions import ensuring

#: Pages that this process may write before it copies the WAL into the database. Larger means rarer fsyncs of the
#: database file; reading slows down as the WAL grows.
_PAGES = 1000
_PAGE_BYTES = 4096
#: The size to which the WAL's file is truncated when it restarts, so that one large commit does not occupy the disk
#: for ever. Two busy processes regularly need this much.
WAL_BYTES = 2 * _PAGES * _PAGE_BYTES
_CHECKPOINT = "PRAGMA wal_checkpoint(PASSIVE)"
_call = cast("Callable[..., sqlite3.Cursor]", operator.call)


class Checkpoints:
    """The checkpoints of one process. Thread-safe."""

    def __init__(self, gate: sqlite3.Connection, files: Files, path: Path) -> None:
        """Begin to count.

        Args:
            gate: takes the write lock, and never waits for it.
            files: tells whether the WAL is still the one that all other processes write to.
            path: of the database.
        """
        self._gate = gate
        self._files = files
        self._mutex = threading.Lock()
        # It starts at the WAL's size, so that short-lived processes also empty the WAL.
        self._written = wal_bytes(path) // _PAGE_BYTES

    def count(self, connection: sqlite3.Connection, size: int) -> None:
        """Count a commit of `size` bytes, and make a checkpoint on its connection if one is due.

        The count is an estimate: a commit touches a few pages of each index besides its rows.
        """
        self._written += 4 + size // _PAGE_BYTES
        if self._written >= _PAGES:
            self._written = 0
            with suppress(sqlite3.Error):  # the jobs are stored; the next checkpoint copies them
                self.make(connection)

    def make(self, connection: sqlite3.Connection) -> None:
        """Copy the WAL into the database, if it still belongs to that database.

        If another database, such as a backup, has replaced the file, the WAL is then removed from beside it.

        Raises:
            sqlite3.Error: another connection has the write lock, or the disk failed.
        """
        with self._mutex, ensuring(lambda: roll_back(self._gate)):
            take_write_lock(self._gate)
            if self._files.find_changed() is None or self._files.has_lost_wal():
                # In one call into C, so that the handler of a signal that arrives during the checkpoint runs
                # after the rollback, when it can enqueue.
                methods = _execute_of(connection), _execute_of(self._gate)
                cursor, _ = map(_call, methods, (_CHECKPOINT, "ROLLBACK"))
                cursor.fetchone()
            elif self._files.has_successor():
                _, pages, copied = connection.execute(_CHECKPOINT).fetchone()
                if copied == pages:  # so the old database is complete, wherever it is now
                    self._files.remove_wal()


def _execute_of(connection: sqlite3.Connection) -> Callable[[str], sqlite3.Cursor]:
    """Return the method in C, unless a tracing library has wrapped the connection. Its proxy passes `isinstance`."""
    is_real = issubclass(type(connection), sqlite3.Connection)
    return partial(sqlite3.Connection.execute, connection) if is_real else connection.execute


def wal_bytes(path: Path) -> int:
    """Return the size of the WAL of the database at `path`."""
    try:
        return path.with_name(path.name + "-wal").stat().st_size
    except FileNotFoundError:
        return 0
