"""Syncs the files of an open database, and notices when they are removed or replaced.

SQLite does not check for that. Commits to a file that other processes cannot see are lost. A process that uses
another -wal or -shm file than the rest corrupts the database (https://sqlite.org/howtocorrupt.html, 1.4 and 2.4).
"""

import os
import time
from contextlib import suppress
from pathlib import Path

from dibs.system.files import open_for_sync, read_at, write_at
from dibs.system.files import sync as _sync
from dibs.system.processes import maps_removed_file

#: A bound on a tick of the file system's clock. Two changes within one tick may show the same time. On Linux, a
#: tick is at most 10 ms. Of the file systems that store whole seconds, FAT has the longest tick.
_TICK_NS, _SECONDS_TICK_NS = 20_000_000, 2_000_000_000
_SECOND_NS = 1_000_000_000

#: How much of the WAL is rewritten at a time.
_CHUNK_BYTES = 1 << 20

_Identity = tuple[int, int] | None


class Files:
    """A database with its -wal and -shm files. Create it while a connection has all three open."""

    def __init__(self, path: Path) -> None:
        self._directory = str(path.parent)
        self._paths = [f"{path}{suffix}" for suffix in ("", "-wal", "-shm")]
        self._known = [_identity(each) for each in self._paths]
        self._quiet: tuple[int, int] | None = None
        self._wal = open_for_sync(self._paths[1])
        #: The error of the last failed sync, until `write_again` succeeds.
        self._fault: OSError | None = None

    def sync(self) -> None:
        """Return when all earlier commits, of any process, are on the disk.

        A commit is in the WAL, or a checkpoint has copied it to the database. A checkpoint syncs by itself.

        Raises:
            OSError: the disk failed, now or before.
        """
        if self._fault is not None:
            raise self._fault
        try:
            _sync(self._wal)
        except OSError as error:
            self._fault = error
            raise

    def write_again(self) -> None:
        """Rewrite and sync the whole WAL after a failed sync. The caller must hold the write lock.

        Linux reports a failed write once, and then treats it as done (https://lwn.net/Articles/752063/). The next
        sync would succeed and leave a hole, and a power cut would lose every commit after that hole.

        Raises:
            OSError: the disk failed again.
        """
        place = 0
        with open(self._paths[1], "r+b", buffering=0) as wal:  # noqa: PTH123 -- the path is a str
            while chunk := read_at(wal.fileno(), _CHUNK_BYTES, place):
                place += write_at(wal.fileno(), chunk, place)
            _sync(wal.fileno())
        self._fault = None

    def close(self) -> None:
        """Close the WAL. Safe to call twice."""
        if self._wal >= 0:
            os.close(self._wal)
            self._wal = -1

    def find_changed(self) -> str | None:
        """Return the path of a removed or replaced file, or None. The database is checked first.

        This costs one `stat` of the directory, whose time changes with any such change. The files are examined only
        then: after a `stat` of the WAL, Linux stores its time in nanoseconds, and the next sync takes 50 % longer.
        """
        try:
            found = os.stat(self._directory)  # noqa: PTH116 -- it takes a third of the time of Path.stat
        except OSError:
            return self._paths[0]
        seen = (found.st_ino, found.st_mtime_ns)
        if seen == self._quiet:
            return None
        for path, known in zip(self._paths, self._known, strict=True):
            if _identity(path) != known:
                return path
        tick = _TICK_NS if found.st_mtime_ns % _SECOND_NS else _SECONDS_TICK_NS
        if abs(time.time_ns() - found.st_mtime_ns) > tick:
            self._quiet = seen
        return None

    def is_torn(self) -> bool:
        """Tell whether the database is unchanged, but its -wal or -shm file was removed or replaced."""
        return self.find_changed() in self._paths[1:]

    def has_successor(self) -> bool:
        """Tell whether another database is at the path, while the WAL beside it is still this database's.

        The next process to open it would apply that WAL and corrupt it.
        """
        database, wal, _ = map(_identity, self._paths)
        return database not in {None, self._known[0]} and wal == self._known[1]

    def remove_wal(self) -> None:
        """Remove this database's -wal and -shm files after another database has replaced it."""
        for path, known in zip(self._paths[1:], self._known[1:], strict=True):
            if _identity(path) == known:
                with suppress(OSError):
                    os.unlink(path)  # noqa: PTH108 -- the path is a str

    def has_lost_wal(self) -> bool:
        """Tell whether the WAL is missing, and no process that opened the database since can have written.

        Such a process creates a WAL when it reads, and fills it when it writes. It also creates a missing -shm file.
        """
        database, _, shm = map(_identity, self._paths)
        return database == self._known[0] and shm in {None, self._known[2]} and _is_empty(self._paths[1])


def has_removed_index(path: Path) -> bool:
    """Tell whether this process uses a removed -shm file, which its new connections would use too.

    SQLite keeps that file until the last connection closes, and closing it is not safe (see `Store.close`).
    """
    return maps_removed_file(f"{path}-shm")


def _is_empty(path: str) -> bool:
    try:
        return os.stat(path).st_size == 0  # noqa: PTH116
    except OSError:
        return True


def _identity(path: str) -> _Identity:
    try:
        found = os.stat(path)  # noqa: PTH116
    except OSError:
        return None
    return found.st_dev, found.st_ino
