"""Waits for a readable descriptor. `select.select` fails for descriptors above 1023, which web servers reach."""

from __future__ import annotations

import select
from typing import Protocol


class HasDescriptor(Protocol):
    """A file, a socket, a consumer."""

    def fileno(self) -> int:
        """Return its descriptor."""
        ...


def is_readable(source: HasDescriptor | int, seconds: float | None) -> bool:
    """Tell whether the source becomes readable within this time. None waits without a limit."""
    waiting = select.poll()
    waiting.register(source, select.POLLIN)
    return bool(waiting.poll(None if seconds is None else seconds * 1000))
