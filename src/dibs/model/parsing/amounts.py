"""Parses durations and rates as people type them, and as dibs prints them: `1h30m`, `1 hour`, `10/min`.

Every flag and every field of the dashboard uses these parsers. The caller checks its own bounds.
"""

import re
from contextlib import suppress
from fractions import Fraction
from typing import NamedTuple

from dibs.errors import BadOption
from dibs.text.escaping import trimmed

_LONGEST_TEXT = 80
_UNIT_MS = {
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), 1),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86_400_000),
}
#: The suffixes of large numbers in `dibs top`.
_FACTORS = {"": 1, "k": 1000, "m": 1_000_000}

#: A comma only separates thousands, so "1,5" is refused.
_NUMBER = r"(?:(?:[1-9][0-9]{0,2}(?:,[0-9]{3})+|[0-9]+)(?:\.[0-9]+)?|\.[0-9]+)(?:e[+-]?[0-9]{1,2})?"
_PART = rf"({_NUMBER}) ?([a-z]+)"
_DURATION = rf"{_PART}(?:,? ?(?:and )?{_PART})*"
_RATE = rf"({_NUMBER})([km]?)(?:(?: ?/ ?| (?:per|an?|every) )(.+))?"


class TypedRate(NamedTuple):
    """A number of starts in a period."""

    starts: float
    #: In seconds. None if only a number was typed.
    period: float | None

    def per(self, period: float) -> float:
        """Return the starts in `period` seconds. A bare number already counts in that period."""
        if self.period is None or self.period == period:
            return self.starts
        return self.starts * period / self.period


def parse_duration(text: str) -> float:
    """Return the seconds of a duration with units, or raise `BadOption`."""
    words = normalize_words(text)
    if len(words) <= _LONGEST_TEXT and re.fullmatch(_DURATION, words):
        parts = re.findall(_PART, words)
        if all(unit in _UNIT_MS for _, unit in parts):
            return float(sum(_number(number) * _UNIT_MS[unit] for number, unit in parts) / 1000)
    raise BadOption(f"{text!r:.80} is not a duration. Write a number and its unit: 30s, 15min, 1h30m, '2 days'.")


def parse_seconds(text: str, unit: float = 1) -> float:
    """Return the seconds of a duration, or raise `BadOption`. A bare number counts in steps of `unit` seconds."""
    try:
        return float(trimmed(text)) * unit
    except ValueError:
        return parse_duration(text)


def parse_rate(text: str) -> TypedRate:
    """Return a rate, which may be a bare number, or raise `BadOption`."""
    words = normalize_words(text).replace(" units per ", " per ").removesuffix(" per period")
    with suppress(ValueError):
        return TypedRate(float(words.replace(",", "") if re.fullmatch(_NUMBER, words) else words), None)
    found = re.fullmatch(_RATE, words) if len(words) <= _LONGEST_TEXT else None
    if found:
        number, suffix, per = found.groups()
        starts = float(_number(number) * _FACTORS[suffix])
        if per is None and "m" not in text:  # "10m" could be minutes, unlike "10M"
            return TypedRate(starts, None)
        with suppress(BadOption):
            period = per and parse_duration(f"1 {per}" if per in _UNIT_MS else per)
            if period:
                return TypedRate(starts, period)
    raise BadOption(f"{text!r:.80} is not a rate. Write a number and its period: 5/s, 10/min, '100 per 2 hours'.")


def normalize_words(text: str) -> str:
    """Return typed or pasted text in lower case, with single spaces between its words."""
    return " ".join(trimmed(text).lower().split())


def _number(digits: str) -> Fraction:
    return Fraction(digits.replace(",", ""))
