"""Checks an executor against `--max-memory`."""

from __future__ import annotations

from dibs.system.processes import MemoryGauge


class MemoryLimit:
    """`--max-memory` for this process. A check costs one system call."""

    def __init__(self, megabytes: int) -> None:
        self._most_bytes = megabytes * 1_000_000
        self._gauge = MemoryGauge()

    def exceeded_with(self) -> int | None:
        """Return the bytes in use if they exceed the limit, else None."""
        used = self._gauge.read()
        return used if used > self._most_bytes else None
