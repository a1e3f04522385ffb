"""Whether there is something to read: asked so that a process may have any number of files open.

`select.select` can't look at descriptors above 1023, and a web server has many.
"""

from __future__ import annotations

import select
from typing import Protocol


class HasDescriptor(Protocol):
    """A file, a socket, a consumer."""

    def fileno(self) -> int:
        """Return its descriptor."""
        ...


def is_readable(source: HasDescriptor | int, seconds: float | None) -> bool:
    """Tell whether something can be read there, within so many seconds; None: wait as long as it takes."""
    waiting = select.poll()
    waiting.register(source, select.POLLIN)
    return bool(waiting.poll(None if seconds is None else seconds * 1000))
