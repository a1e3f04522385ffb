"""An exponential backoff for an operation that keeps failing."""

import time

from dibs.model.backoff import Backoff
from dibs.model.message import now_ms

_BACKOFF = Backoff(first=0.5, limit=10.0, jitter=False)


class RetryPause:
    """A pause that doubles with each consecutive failure. A success resets it."""

    def __init__(self) -> None:
        #: The length of the last pause.
        self.seconds = 0.0
        #: When it began, in ms since 1970.
        self.began = 0
        self._failures = 0
        self._end: float | None = None

    def begin(self) -> None:
        """Begin a pause, twice as long as the last one."""
        self._failures += 1
        self.seconds = _BACKOFF.delay_after(self._failures)
        self.began = now_ms()
        self._end = time.monotonic() + self.seconds

    def reset(self) -> None:
        """End the pause and reset the backoff."""
        self._end, self.seconds, self._failures = None, 0.0, 0

    @property
    def is_on(self) -> bool:
        """Whether a pause is in progress."""
        return self._end is not None and time.monotonic() < self._end

    @property
    def left(self) -> float | None:
        """The remaining seconds of the pause, or None if none is in progress."""
        return max(0.0, self._end - time.monotonic()) if self._end is not None and self.is_on else None
