"""The clock that dibs reads inside a sandbox. `time` and `datetime` are not patched."""

import datetime as dt
import time

from dibs.errors import BadOption
from dibs.model.amounts import check_seconds

#: In ms since 1970: the start of the year 9000, which leaves room for delays and ticks.
_LATEST = 221_845_392_000_000


class Clock:
    """Follows the real time until it is stopped, so that `at=datetime.now(UTC)` is due at once."""

    def __init__(self) -> None:
        self._stopped_at: int | None = None

    def time_ns(self) -> int:
        """Return the time as `time.time_ns` does."""
        return time.time_ns() if self._stopped_at is None else self._stopped_at * 1_000_000

    def stop(self) -> int:
        """Stop the clock, and return its time in ms since 1970."""
        if self._stopped_at is None:
            self._stopped_at = time.time_ns() // 1_000_000 + 1  # not before any time that was read so far
        return self._stopped_at

    def set(self, ms: int) -> None:
        """Stop the clock at this time."""
        self._stopped_at = ms

    def after(self, duration: object) -> int:
        """Stop the clock, and return the time after a duration. Raises `BadOption` for an invalid one."""
        now = self.stop()
        if isinstance(duration, dt.datetime):
            raise BadOption("advance() takes a duration. To reach a datetime, write advance(moment - sandbox.now).")
        rule = "0 seconds or more, and end before the year 9000"
        seconds = check_seconds("advance(duration", duration, 0, (_LATEST - now) / 1000, rule)
        return now + round(seconds * 1000)


def to_ms(moment: object) -> int:
    """Return an aware datetime in ms since 1970, or raise `BadOption`."""
    if isinstance(moment, dt.datetime) and moment.tzinfo and 0 <= (ms := round(moment.timestamp() * 1000)) <= _LATEST:
        return ms
    raise BadOption(f"now={moment!r}: must be a datetime with a time zone, between the years 1970 and 9000.")
