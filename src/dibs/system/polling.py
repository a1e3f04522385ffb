"""Waits for descriptors, and wakes such a wait from another thread.

`poll_for` and `wait_for` wait, and a `Waker` wakes. On Windows they take only sockets.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Protocol

if sys.platform == "win32":
    from dibs.system.windows.polling import Waker, poll_for, wait_for
else:
    from dibs.system.posix.polling import Waker, poll_for, wait_for
    from dibs.system.posix.polling import open_pipe as open_pipe  # noqa: PLC0414 -- exported

__all__ = ["HasDescriptor", "Poll", "Waker", "poll_for", "wait_for"]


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
