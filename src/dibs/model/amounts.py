"""Checks the numbers and durations that users pass as options, and returns them as Python's own numbers.

A wrong type and a value out of range get different errors. `name` is the option as the user wrote it, such as
"retries" or "Retry(delay", and `rule` completes the sentence "must be …".
"""

import datetime as dt
import math
import operator
import sys
from contextlib import suppress
from typing import Any

from dibs.errors import BadOption
from dibs.model.message import LONGEST_DELAY
from dibs.model.serialization.numpy_scalars import from_numpy

#: The bounds of "above 0" and of "any finite number".
ABOVE_ZERO, FINITE = math.ulp(0.0), sys.float_info.max


def check_integer(name: str, value: object, low: float, high: float, rule: str) -> int:
    """Return an integer from `low` to `high`, or raise `BadOption`."""
    number = to_number(value)
    if not isinstance(number, int):
        raise _wrong_type(name, value, "an int")
    if not low <= number <= high:
        raise _refusal(name, value, rule)
    return number


def check_number(name: str, value: object, low: float, high: float, rule: str) -> float:
    """Return a number from `low` to `high`, or raise `BadOption`."""
    number = to_number(value)
    if number is None:
        raise _wrong_type(name, value, "an int or a float")
    if not low <= number <= high:
        raise _refusal(name, value, rule)
    return number


def check_seconds(
    name: str, value: object, low: float = 0, high: float = LONGEST_DELAY, rule: str = "from 0 seconds to 400 days"
) -> float:
    """Return a number or a timedelta as seconds from `low` to `high`, or raise `BadOption`."""
    seconds = to_number(value)
    if seconds is None:
        if not isinstance(duration := from_numpy(value), dt.timedelta):
            raise _wrong_type(name, value, "seconds as an int or a float, or a timedelta")
        seconds = duration.total_seconds()
    if not low <= seconds <= high:
        raise _refusal(name, value, rule)
    return seconds


def to_number(value: Any) -> int | float | None:
    """Return a number of any type as Python's own, or None for another value."""
    if type(value) is int or type(value) is float:
        return value
    with suppress(TypeError):
        return int(operator.index(value))
    with suppress(ValueError, OverflowError):
        if hasattr(type(value), "as_integer_ratio"):  # Decimal, Fraction and NumPy's floats, but no text or array
            return float(value)
    return None


def _wrong_type(name: str, value: object, expected: str) -> BadOption:
    advice = " Convert text to numbers first." if isinstance(value, str | bytes) else ""
    return BadOption(f"{_refusal(name, value, f'{expected}, not {type(value).__name__}')}{advice}")


def _refusal(name: str, value: object, rule: str) -> BadOption:
    is_huge = isinstance(value, int) and value.bit_length() > 256  # Python refuses to print a very long integer
    shown = "…" if is_huge else f"{value!r:.80}"
    return BadOption(f"{name}={shown}{')' * name.partition('(')[2].isidentifier()}: must be {rule}.")
