"""The rules for a disk that runs out of space. No I/O: `space.py` measures and acts.

Even deleting a job needs space, for the WAL, and the file never shrinks. So new jobs are refused while a reserve is
left. Workers may use the reserve down to a floor, which stays free for deleting.
"""

from __future__ import annotations

from typing import NamedTuple

_KIB, _MIB = 1024, 1024 * 1024
#: The largest ballast. It covers the pages that a WAL may hold for the database, about 4 MiB, and room to work.
_BALLAST = 8 * _MIB
#: The largest reserve.
_RESERVE = 256 * _MIB
#: A -shm file, and a WAL with the few pages of a small transaction.
LEAST_BYTES = 128 * _KIB
#: The most that a process writes between two measurements.
_ALLOWANCE = 4 * _MIB


class Room(NamedTuple):
    """The space of a database and its disk at one moment, in bytes."""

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
        return max(LEAST_BYTES, self._full_ballast(0) // 8)

    @property
    def reserve(self) -> int:
        """The space that new jobs must leave. It grows with the backlog, whose outcomes need it."""
        return max(self._full_ballast(0) + 4 * LEAST_BYTES, min(self.size // 3, _RESERVE))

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
        return self.wal > max(self.free // 2, LEAST_BYTES // 2) or (self.pending > 0 and self.is_low)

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
        return min(self._full_ballast(size), half) if half >= 2 * LEAST_BYTES else 0

    def _full_ballast(self, size: int) -> int:
        return min(4 * (self.size + size), _BALLAST, self.total // 4)
