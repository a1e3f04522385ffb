"""Measures the space of a database now and then, and keeps the ballast file. `Room` has the rules.

Even deleting a job needs space, for the WAL, and the file never shrinks. So new jobs are refused while a reserve is
left. Workers may use the reserve down to a floor, which stays free for deleting.

The ballast is a file of zeros in the run directory. It shrinks when the disk fills, so that jobs can be finished or
deleted even if another program has taken all other space.
"""

import logging
import os
import sqlite3
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple
lazy import tempfile

from dibs.brokers.sqlite.storage.errors import DiskFull, full
from dibs.brokers.sqlite.storage.permissions import open_file
from dibs.brokers.sqlite.storage.wal_checkpoints import wal_bytes
from dibs.system.files import NO_FOLLOW, allocate, disk_space, file_uri

_LOG = logging.getLogger("dibs.sqlite")

_KIB, _MIB = 1024, 1024 * 1024
#: The largest ballast. It covers the pages that a WAL may hold for the database, about 4 MiB, and room to work.
_BALLAST = 8 * _MIB
#: The largest reserve.
_RESERVE = 256 * _MIB
#: A -shm file, and a WAL with the few pages of a small transaction.
_LEAST_BYTES = 128 * _KIB
#: The most that a process writes between two measurements.
_ALLOWANCE = 4 * _MIB
#: What a write counts for at least.
_WRITE_BYTES = 1024
_PAGES = """
SELECT page_count * page_size, freelist_count * page_size
FROM pragma_page_count, pragma_freelist_count, pragma_page_size
"""


class Room(NamedTuple):
    """The space of a database and its disk at one moment, in bytes. No I/O."""

    #: The size of the disk, and its free part.
    total: int
    free: int
    #: The size of the database after a checkpoint, and its free pages.
    size: int
    unused: int
    #: What the next checkpoint adds to the file.
    pending: int
    wal: int
    #: The file that keeps space from other programs.
    ballast: int

    @property
    def available(self) -> int:
        """The free space after a checkpoint, without WAL and ballast."""
        return self.headroom + self.wal

    @property
    def headroom(self) -> int:
        """The space that the WAL may still take. With more, the checkpoint that empties it would fail for ever."""
        return self.free + self.ballast - self.pending

    @property
    def floor(self) -> int:
        """The space that the database must never grow into."""
        return max(_LEAST_BYTES, self._full_ballast(0) // 8)

    @property
    def reserve(self) -> int:
        """The space that new jobs must leave. It grows with the backlog, whose outcomes need it."""
        return max(self._full_ballast(0) + 4 * _LEAST_BYTES, min(self.size // 3, _RESERVE))

    @property
    def spare(self) -> int:
        """The space for new jobs. It is negative while workers use the reserve."""
        return self.available + self.unused - self.reserve

    @property
    def is_low(self) -> bool:
        """Whether new jobs are refused, or will be soon."""
        return self.spare < self.reserve // 4

    @property
    def is_critical(self) -> bool:
        """Whether workers are about to run out of space too."""
        return self.available + self.unused < 4 * self.floor

    @property
    def can_recover(self) -> bool:
        """Whether deleting jobs could end `is_low`. It cannot if other files have taken the reserve."""
        return self.available + self.size >= self.reserve + self.reserve // 4

    @property
    def needs_checkpoint(self) -> bool:
        """Whether the WAL must be emptied now, while its pages still fit into the database."""
        return self.wal > max(self.free // 2, _LEAST_BYTES // 2) or (self.pending > 0 and self.is_low)

    @property
    def allowance(self) -> int:
        """How much may be written before the next measurement. The WAL and other processes need many times that."""
        return min(self.size, _ALLOWANCE, min(self.spare, self.free) // 64)

    def admits(self, size: int) -> bool:
        """Tell whether new jobs of this size fit: into the WAL, and into the database without the reserve."""
        growth = max(0, size - self.unused)
        return self.free > 0 and size <= self.spare and size + growth <= self.headroom - self.floor // 2

    def without_wal(self) -> Room:
        """Return the room without the WAL, which a checkpoint can empty. A disk without any free space stays so."""
        return self._replace(free=self.free + self.wal if self.free else 0, wal=0)

    def may_grow(self, growth: int) -> bool:
        """Tell whether a transaction may add so much to the database, and so to the WAL too."""
        return growth <= 0 or 2 * growth <= self.headroom - self.floor

    def wanted_ballast(self, size: int) -> int:
        """Return the ballast to hold before a write of this size.

        At most half of the space is held, so each time that another program fills the disk, half is released.
        """
        half = (self.headroom - 2 * size) // 2
        return min(self._full_ballast(size), half) if half >= 2 * _LEAST_BYTES else 0

    def _full_ballast(self, size: int) -> int:
        return min(4 * (self.size + size), _BALLAST, self.total // 4)


class Space:
    """One process's view of the space. Threads may race here, which only moves a measurement."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._ballast = Path(f"{path}-run", "ballast")
        self._allowance = 0
        #: The last measurement found little space.
        self.is_low = False

    def is_due(self, size: int) -> bool:
        """Count a write of this size, and tell whether to measure first. Makes no system call."""
        self._allowance -= size + _WRITE_BYTES
        return self._allowance < 0

    def expire(self) -> None:
        """Make the next write measure."""
        self._allowance = 0

    def measure(self, connection: sqlite3.Connection) -> Room | None:
        """Return the room; None if it is unknown. The next write then reports any fault."""
        try:
            disk = disk_space(self._path.parent)
            size, unused = _read_pages(connection)
            stored = self._path.stat().st_size
        except OSError, sqlite3.Error:
            return None
        if not disk.total_bytes:  # it has no limit, as ramfs
            self._allowance = size
            return None
        room = Room(
            total=disk.total_bytes,
            free=disk.free_bytes,
            size=size,
            unused=unused,
            pending=max(0, size - stored),
            wal=wal_bytes(self._path),
            ballast=self._ballast_bytes(),
        )
        self._allowance, self.is_low = room.allowance, room.is_low
        return room

    def admit(self, room: Room, size: int) -> None:
        """Raise `DiskFull` if new jobs of this size must be refused."""
        if not room.admits(size):
            self.expire()
            raise full(self._path)

    def admit_separately(self, size: int) -> None:
        """Do as `admit` for a caller's own connection, which must not read before it has the write lock."""
        if self.is_due(size):
            uri = f"{file_uri(self._path)}?mode=rw"
            with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True, timeout=0)) as connection:
                if (room := self.measure(connection)) is not None:
                    self.admit(room, size)
                    self.adjust_ballast(room, size)

    def commit(self, connection: sqlite3.Connection, room: Room) -> bool:
        """Commit if the database may grow by the open transaction. True: a checkpoint must follow at once.

        If the WAL took the space that its pages need in the database, no checkpoint could ever empty it. On a tight
        disk, a temporary file holds that space during the commit.
        """
        growth = _read_pages(connection)[0] - room.size
        if not room.may_grow(growth):
            self.expire()
            raise full(self._path)
        is_tight = growth > 0 and room.is_low
        with ExitStack() as stack:
            if is_tight:
                held = stack.enter_context(tempfile.TemporaryFile(dir=self._path.parent))
                allocate(held.fileno(), room.pending + growth)
            connection.execute("COMMIT")
        return is_tight

    def adjust_ballast(self, room: Room, size: int) -> bool:
        """Resize the ballast if it is far from what it should be, and tell whether it was."""
        wanted = room.wanted_ballast(size)
        if abs(wanted - room.ballast) <= wanted // 4 and room.free >= room.pending:
            return False
        self._resize_ballast(wanted)
        return True

    def make_way(self) -> None:
        """Release the space that opening the database needs, if the disk is full."""
        with suppress(OSError):
            disk = disk_space(self._path.parent)
            if disk.free_bytes < _LEAST_BYTES and not Path(f"{self._path}-shm").exists():
                self._resize_ballast(max(0, self._ballast_bytes() - _LEAST_BYTES // 2))

    def _ballast_bytes(self) -> int:
        try:
            return self._ballast.lstat().st_size
        except OSError:
            return 0

    def _resize_ballast(self, size: int) -> None:
        with suppress(OSError):  # dibs works without it, until another program fills the disk
            descriptor = open_file(self._ballast, flags=NO_FOLLOW)
            try:
                found = os.fstat(descriptor)
                if found.st_nlink > 1:  # it may be a link to any file, which root must not truncate
                    self._ballast.unlink()
                elif size <= found.st_size:
                    os.ftruncate(descriptor, size)
                else:
                    allocate(descriptor, size)
            finally:
                os.close(descriptor)


def shrinking[T](write: Callable[[int], T], most: int) -> T:
    """Call `write` with the number of jobs that it may change, and with smaller numbers while the disk is full."""
    while True:
        try:
            return write(most)
        except DiskFull:
            if most <= 1:
                raise
            most = max(1, most // 4)


def deleting[T](connection: sqlite3.Connection, delete: Callable[[int], T], most: int) -> T:
    """Do as `shrinking` for a deletion. If the WAL cannot take even one job's erased pages, do not erase them."""
    with suppress(DiskFull):
        return shrinking(delete, most)
    try:
        connection.execute("PRAGMA secure_delete = FAST")
        deleted = delete(1)
    finally:
        connection.execute("PRAGMA secure_delete = ON")
    _LOG.warning("The disk is too full to overwrite a deleted job. Its data stays in the file until it is reused.")
    return deleted


def _read_pages(connection: sqlite3.Connection) -> tuple[int, int]:
    """Return the bytes of the database as this connection sees it, and those of its free pages."""
    size, unused = connection.execute(_PAGES).fetchone()
    return size, unused
