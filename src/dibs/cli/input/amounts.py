"""The argparse types of flags that take a duration or a rate. `dibs.model.parsing.amounts` has the syntax."""

import argparse
import math
from collections.abc import Callable

from dibs.errors import BadOption
from dibs.model.parsing.amounts import TypedRate, parse_duration, parse_rate, parse_seconds

#: In seconds. A longer wait means the same, but overflows in system calls.
LONGEST_WAIT = 10**9
#: A century. No stored data is older.
_LONGEST_SPAN = 36500 * 86400


def read_span(text: str) -> float:
    """Return the seconds of a duration that needs its unit."""
    seconds = _read(parse_duration, text)
    if seconds > _LONGEST_SPAN:
        raise argparse.ArgumentTypeError(f"{text!r} is over a hundred years.")
    return seconds


def read_age(text: str) -> float:
    """Return the seconds of an age. It may end in "ago", as in the lists of jobs."""
    return read_span(text.rstrip().removesuffix(" ago"))


def read_seconds(text: str) -> float:
    """Return the seconds of a duration, where a bare number means seconds."""
    return _read(parse_seconds, text)


def read_interval(text: str) -> float:
    """Return the seconds of a polling interval."""
    seconds = read_seconds(text)
    if not 0.1 <= seconds < math.inf:
        raise argparse.ArgumentTypeError(f"{text!r}: must be a number of seconds, 0.1 or more.")
    return min(seconds, LONGEST_WAIT)


def read_rate(text: str) -> TypedRate:
    """Return a rate, which may be a bare number."""
    return _read(parse_rate, text)


def _read[Value](parse: Callable[[str], Value], text: str) -> Value:
    try:
        return parse(text)
    except BadOption as error:
        raise argparse.ArgumentTypeError(str(error)) from None
