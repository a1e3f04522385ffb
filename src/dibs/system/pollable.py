"""The types that `polling.py` shares with its implementation for each system."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class HasDescriptor(Protocol):
    """A file, a socket or a consumer."""

    def fileno(self) -> int:
        """Return its descriptor."""
        ...


class Poll(Protocol):
    """A fixed set of descriptors to wait for. One thread uses it at a time."""

    def poll(self, milliseconds: float | None, /) -> Sequence[tuple[int, int]]:
        """Wait for a readable descriptor. Return a pair that starts with each one. None waits without a limit."""
        ...
