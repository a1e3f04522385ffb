"""The server's clock, which alone decides what is due, expired or dead."""

from __future__ import annotations

from dibs.model.message import now_ms

#: In ms. A smaller difference is ignored, so that a stored time comes back exactly as it was given.
_TOLERANCE = 50


class ServerClock:
    """Estimates the server's time from this machine's. Thread-safe."""

    def __init__(self) -> None:
        #: The server's time minus this machine's, in ms.
        self.skew = 0

    def now(self) -> int:
        """Return the server's time in ms since 1970."""
        return now_ms() + self.skew

    def observe(self, server: int, *, asked: float, answered: float) -> None:
        """Learn from a time that the server read between two results of `time.time`. A slow answer proves little."""
        least, most = server - round(answered * 1000) - _TOLERANCE, server - round(asked * 1000) + _TOLERANCE
        if least <= self.skew <= most and most - least > 3 * _TOLERANCE:
            return
        if least <= 0 <= most:
            self.skew = 0
        elif not least <= self.skew <= most:
            self.skew = (least + most) // 2
