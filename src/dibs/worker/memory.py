"""How much memory a process has in use."""

from __future__ import annotations

import os
from pathlib import Path

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def resident_bytes(pid: int) -> int:
    """Return the resident set size of a process; 0 where the system does not tell."""
    try:
        return _resident(Path(f"/proc/{pid}/statm").read_bytes())
    except (OSError, IndexError):
        return 0


class MemoryLimit:
    """`--max-memory` for this process. A check costs one system call."""

    def __init__(self, megabytes: int) -> None:
        self._most_bytes = megabytes * 1_000_000
        self._statm = os.open("/proc/self/statm", os.O_RDONLY)

    def exceeded_with(self) -> int | None:
        """Return the bytes in use if they exceed the limit, else None."""
        used = _resident(os.pread(self._statm, 128, 0))
        return used if used > self._most_bytes else None


def _resident(statm: bytes) -> int:
    return int(statm.split()[1]) * _PAGE_BYTES
