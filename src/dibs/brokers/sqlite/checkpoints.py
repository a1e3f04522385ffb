"""Copying the WAL into the database, once this process has written much into it.

Before 3.51.3 a checkpoint that overlaps with another connection's commit can corrupt the WAL
(https://sqlite.org/wal.html#walresetbug), so SQLite is to make none by itself. Here the write lock is held meanwhile:
nobody's commit can overlap, be it a process that passed over the line or another program.
"""

from __future__ import annotations

import sqlite3
import threading
from contextlib import suppress
from pathlib import Path

from dibs.brokers.sqlite.files import Files
from dibs.brokers.sqlite.transactions import roll_back, take_write_lock

#: Pages that this process may write before it copies the WAL into the database. Larger means rarer fsyncs of the
#: database file; reading slows down as the WAL grows.
_PAGES = 1000
_PAGE_BYTES = 4096
#: What is left of the WAL's file when it is written anew: one large commit must not keep the disk for ever. Two busy
#: processes need so much again and again.
WAL_BYTES = 2 * _PAGES * _PAGE_BYTES
_CHECKPOINT = "PRAGMA wal_checkpoint(PASSIVE)"


class Checkpoints:
    """Those of one process. Shared by its threads."""

    def __init__(self, gate: sqlite3.Connection, files: Files, path: Path) -> None:
        """Begin to count.

        Args:
            gate: takes the write lock, and waits for nobody.
            files: is asked whether the WAL is still the one that all others write to.
            path: of the database.
        """
        self._gate = gate
        self._files = files
        self._mutex = threading.Lock()
        # From the start, so that processes too short-lived to fill the WAL still come to empty it.
        self._written = wal_bytes(path) // _PAGE_BYTES

    def count(self, connection: sqlite3.Connection, size: int) -> None:
        """Count what was written on a connection, `size` bytes, and make a checkpoint on it if one is due.

        By estimate: a commit touches a few pages of each index besides its rows.
        """
        self._written += 4 + size // _PAGE_BYTES
        if self._written >= _PAGES:
            self._written = 0
            with suppress(sqlite3.Error):  # the jobs are stored; the next one does this one's work
                self.make(connection)

    def make(self, connection: sqlite3.Connection) -> None:
        """Copy what the WAL has, unless it is not the one that belongs to the database.

        Where another database has come to stand at the path, a backup say, the WAL is removed from there then.

        Raises:
            sqlite3.Error: another connection has the write lock; or what is wrong with the disk.
        """
        with self._mutex:
            try:
                take_write_lock(self._gate)
                if self._files.find_changed() is None or self._files.has_lost_wal():
                    # In one call into C, so that the handler of a signal that arrives during the checkpoint runs
                    # after the rollback, when it can enqueue.
                    cursor, _ = map(sqlite3.Connection.execute, (connection, self._gate), (_CHECKPOINT, "ROLLBACK"))
                    cursor.fetchone()
                elif self._files.has_successor():
                    _, pages, copied = connection.execute(_CHECKPOINT).fetchone()
                    if copied == pages:  # so nothing is lost of the old one, wherever it is now
                        self._files.step_aside()
            finally:
                roll_back(self._gate)


def wal_bytes(path: Path) -> int:
    """Return how long the WAL of the database at `path` is."""
    try:
        return path.with_name(path.name + "-wal").stat().st_size
    except FileNotFoundError:
        return 0
