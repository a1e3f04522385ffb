"""The server's clock, which alone decides what is due, expired or dead."""

import time

from dibs.model.message import now_ms

#: In ms. A smaller difference is ignored, so that a stored time comes back exactly as it was given.
_TOLERANCE = 50
#: In ms. From this difference to the monotonic clock on, this machine's clock has jumped.
_JUMP = 100


class ServerClock:
    """Estimates the server's time from this machine's. Thread-safe."""

    def __init__(self) -> None:
        #: The server's time minus this machine's, in ms.
        self.skew = 0
        #: Counts the jumps that `observe` has met. Times that were shifted by `skew` before one are wrong after it.
        self.jumps = 0
        self._origin = _origin()

    @property
    def is_stale(self) -> bool:
        """Whether this machine's clock has jumped since `observe`, or the machine has slept."""
        return bool(self._jump())

    def now(self) -> int:
        """Return the server's time in ms since 1970. It follows no jump, so after a sleep it is behind."""
        return now_ms() + self.skew - self._jump()

    def observe(self, server: int, *, asked: float, answered: float) -> None:
        """Learn from a time that the server read between two results of `time.time`. A slow answer proves little."""
        if jump := self._jump():
            self.skew, self._origin, self.jumps = self.skew - jump, _origin(), self.jumps + 1
        least, most = server - round(answered * 1000) - _TOLERANCE, server - round(asked * 1000) + _TOLERANCE
        if least <= self.skew <= most and most - least > 3 * _TOLERANCE:
            return
        if least <= 0 <= most:
            self.skew = 0
        elif not least <= self.skew <= most:
            self.skew = (least + most) // 2

    def _jump(self) -> int:
        jump = _origin() - self._origin
        return 0 if -_JUMP < jump < _JUMP else jump


def _origin() -> int:
    """Return when the monotonic clock began, in ms by this machine's clock."""
    return (time.time_ns() - time.monotonic_ns()) // 1_000_000
