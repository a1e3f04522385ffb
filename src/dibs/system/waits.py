"""Keeps long waits open to Ctrl-C. On Windows, a signal is not handled while the main thread waits for a lock."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator

#: Seconds that Ctrl-C may be delayed on Windows.
_SLICE = 0.1


def slices(timeout: float | None) -> Iterator[float | None]:
    """Yield the timeouts of one or more waits that together take `timeout` seconds. None means no limit."""
    if sys.platform == "win32":
        deadline = time.monotonic() + (float("inf") if timeout is None else timeout)
        while (left := deadline - time.monotonic()) > _SLICE:
            yield _SLICE
        timeout = max(0.0, left)
    yield timeout
