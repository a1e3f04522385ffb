"""Decides when an unused reader of a stream costs more than a new one would. No I/O.

An open reader receives every entry. But a new one costs round trips, and memory on RabbitMQ 3.10 (see `reader.py`).
"""

from __future__ import annotations

import math
import time

#: Seconds after its last use at which a reader is idle, and the bytes that it may receive from then on.
_IDLE_AFTER, _SPARE_BYTES = 5.0, 16 * 1024
#: A process that reads again within this many seconds, as for metrics, keeps its reader in between.
_LONGEST_PERIOD = 90.0


class Idleness:
    """Belongs to the owner of a reader, and outlasts the reader."""

    def __init__(self) -> None:
        self._used = -math.inf
        self._period = 0.0
        self._unwanted_bytes = 0

    def reset(self) -> None:
        """Record the end of a use."""
        now = time.monotonic()
        pause, self._used = now - self._used, now
        self._period = max(self._period, pause) if pause < _LONGEST_PERIOD else 0.0
        self._unwanted_bytes = 0

    def is_too_much(self, batch: list[tuple[int, bytes]]) -> bool:
        """Count entries that have arrived between two uses, and tell whether the reader must be closed."""
        if time.monotonic() >= self._used + self._period + _IDLE_AFTER:
            self._unwanted_bytes += sum(len(body) for _, body in batch)
        return self._unwanted_bytes > _SPARE_BYTES
