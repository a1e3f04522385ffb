"""Closes the reader of a stream when it is no longer used. Runs on a connection's I/O thread.

An open reader receives every entry. But a new one costs round trips, and memory on RabbitMQ 3.10 (see `reader.py`).
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable

#: Seconds after its last use at which a reader is idle.
_IDLE_AFTER = 5.0
#: A process that reads again within this many seconds, as for metrics, keeps its reader in between.
_LONGEST_PERIOD = 90.0


class IdleTimer:
    """Belongs to the owner of a reader, and outlasts the reader."""

    def __init__(self) -> None:
        self._used = -math.inf
        self._period = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def restart(self, close: Callable[[], None]) -> None:
        """Record the end of a use, and call `close` if no other follows in time."""
        self.cancel()
        now = time.monotonic()
        pause, self._used = now - self._used, now
        self._period = max(self._period, pause) if pause < _LONGEST_PERIOD else 0.0
        self._timer = asyncio.get_running_loop().call_later(self._period + _IDLE_AFTER, close)

    def cancel(self) -> None:
        """Keep the reader until the next `restart`."""
        if self._timer is not None:
            self._timer.cancel()
