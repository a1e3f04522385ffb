"""How long to wait before the next attempt."""

import math
lazy import random

import msgspec

from dibs.errors import BadOption
from dibs.model.amounts import FINITE, check_number, check_seconds
from dibs.model.message import LONGEST_DELAY
from dibs.model.values import Value


class Backoff(msgspec.Struct, Value, frozen=True, kw_only=True):
    """Exponential backoff with a ceiling and equal jitter. All durations in seconds.

    With the defaults, eight retries spread over about an hour.

    Raises:
        BadOption: a duration below 0 or over 400 days, a factor below 1, or a limit below `first`.
    """

    #: The delay before the first retry.
    first: float = 15.0
    #: Each further delay is multiplied by this.
    factor: float = 2.0
    #: The longest delay.
    limit: float = 3600.0
    #: Shorten each delay by up to half at random, so that a burst of failures spreads out.
    jitter: bool = True

    def __post_init__(self) -> None:
        for name, check in (("first", check_seconds), ("factor", check_number), ("limit", check_seconds)):
            high = math.inf if name == "factor" else FINITE
            number = check(f"Backoff({name}", getattr(self, name), -FINITE, high, "a finite number")
            msgspec.structs.force_setattr(self, name, number)
        if not (0 <= self.first <= self.limit <= LONGEST_DELAY and self.factor >= 1):
            raise BadOption(
                f"Backoff(first={self.first!r}, factor={self.factor!r}, limit={self.limit!r}) is invalid: first "
                "must be at least 0, factor at least 1, and limit from first to 400 days in seconds."
            )

    def delay_after(self, attempt: int) -> float:
        """Return how long to wait after the failure of `attempt`, in seconds."""
        try:
            delay = float(min(self.limit, self.first * float(self.factor) ** (attempt - 1)))
        except OverflowError:
            delay = float(self.limit)
        if not self.jitter:
            return delay
        return delay * random.uniform(0.5, 1.0)  # "equal jitter": Brooker, AWS Architecture Blog, 2015
