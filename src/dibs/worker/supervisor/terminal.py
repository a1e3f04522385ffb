"""Writing to a terminal from the background.

With `stty tostop`, the kernel answers such a write with SIGTTOU, unless the signal is blocked. The supervisor handles
SIGTTOU as "one executor fewer", so Python would retry the write forever.
"""

from __future__ import annotations

import io
from typing import Any, TextIO

from dibs.system.signals import SHRINK, blocked


def unstoppable(terminal: TextIO) -> TextIO:
    """Return a stream to the same terminal whose writes never cause SIGTTOU."""
    if SHRINK is None:
        return terminal
    file = io.BufferedWriter(_Terminal(terminal.fileno(), "w", closefd=False))
    return io.TextIOWrapper(file, terminal.encoding, terminal.errors, line_buffering=True)


class _Terminal(io.FileIO):
    def write(self, data: Any, /) -> int:
        with blocked(SHRINK):
            return super().write(data)
