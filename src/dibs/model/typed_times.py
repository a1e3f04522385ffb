"""Parses one time as people type it: `02:00`, `yesterday 2am`, `2026-12-24 02:00`, ISO 8601, or an age like `3h`.

The result says only what was typed. `dibs.model.ranges` decides which day a bare `02:00` means.
"""

from __future__ import annotations

import datetime as dt
import re
from contextlib import suppress
from typing import NamedTuple

from dibs.errors import BadOption

_EXAMPLES = "Write 02:00, 'yesterday 2am', '2026-12-24 02:00', 2026-12-24T02:00+01:00, or an age such as 3h."
_LONGEST_TEXT = 80
#: Every system can convert the local times of these years.
_YEARS = range(1971, 3000)

_UNITS = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86400),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86400),
}
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_MONTHS = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november",
    "december",
)  # fmt: skip

_AMOUNT = r"([0-9]+(?:\.[0-9]+)?) ?([a-z]+) ?"
_CLOCK = re.compile(
    r"(?:^| |(?<=[0-9])t)(?:at )?(?P<hour>[0-9]{1,2})(?=:| ?[ap]m)"
    r"(?::(?P<minute>[0-9]{2})(?::(?P<second>[0-9]{2})(?:[.,](?P<fraction>[0-9]+))?)?)? ?(?P<half>[ap]m)?"
    r"(?: ?(?P<zone>z|(?:utc|gmt)?(?P<sign>[+-])(?P<hours>[0-9]{1,2}):?(?P<minutes>[0-5][0-9])?|utc|gmt))?(?: |$)"
)


class WallTime(NamedTuple):
    """A day, a time of day, or both."""

    day: dt.date | None
    #: The time since midnight on the clock's face, up to 24:00.
    clock: dt.timedelta | None
    #: The typed offset, or else the user's zone. None is the system's zone.
    zone: dt.tzinfo | None


def parse_time(text: str, *, now: int, zone: dt.tzinfo | None) -> int | WallTime:
    """Return a wall time, or for an age the time in ms since 1970.

    Raises:
        BadOption: the text is not a time, or it is ambiguous.
    """
    if len(text) > _LONGEST_TEXT:
        raise BadOption(f"{text[:_LONGEST_TEXT]!r}... is not a time. {_EXAMPLES}")
    words = " ".join(text.lower().replace(", ", " ").split())
    if (seconds := _age(words)) is not None:
        return max(0, now - int(seconds * 1000))
    words = re.sub(r"\bmidnight\b", "0:00", re.sub(r"\bnoon\b", "12:00", words))
    clock = None
    try:
        if found := _CLOCK.search(words):
            clock, zone = _clock(found), _offset(found) or zone
            words = f"{words[: found.start()]} {words[found.end() :]}".strip()
            if not words:
                return WallTime(None, clock, zone)
        day = _day(words, dt.datetime.fromtimestamp(now / 1000, zone).date())
    except BadOption as error:
        raise BadOption(f"{text!r} {error}") from None
    except ValueError as error:
        raise BadOption(f"{text!r} is not a valid time: {error}.") from None
    if day.year not in _YEARS:
        raise BadOption(f"{text!r}: the year must be between {_YEARS[0]} and {_YEARS[-1]}.")
    return WallTime(day, clock, zone)


def _age(words: str) -> float | None:
    if words == "now":
        return 0
    words = words.removeprefix("-").removesuffix(" ago")
    amounts = re.findall(_AMOUNT, words)
    if not amounts or re.sub(_AMOUNT, "", words) or any(unit not in _UNITS for _, unit in amounts):
        return None
    return sum(float(number) * _UNITS[unit] for number, unit in amounts)


def _clock(found: re.Match[str]) -> dt.timedelta:
    hour, minute, second = (int(found[name] or 0) for name in ("hour", "minute", "second"))
    if found["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("with am or pm, the hour must be in 1..12")
        hour = hour % 12 + 12 * (found["half"] == "pm")
    if (hour, minute, second) != (24, 0, 0):
        dt.time(hour, minute, second)  # raises for a part that is out of range
    return dt.timedelta(hours=hour, minutes=minute, seconds=second + float(f"0.{found['fraction'] or 0}"))


def _offset(found: re.Match[str]) -> dt.tzinfo | None:
    if not found["zone"]:
        return None
    offset = dt.timedelta(hours=int(found["hours"] or 0), minutes=int(found["minutes"] or 0))
    if offset.days:
        raise ValueError("the offset must be less than 24 hours")
    return dt.timezone(-offset if found["sign"] == "-" else offset)


def _day(words: str, today: dt.date) -> dt.date:
    if words in {"today", "yesterday"}:
        return today - dt.timedelta(days=words == "yesterday")
    if weekday := _position(words.removeprefix("last "), _WEEKDAYS):
        days = (today.isoweekday() - weekday) % 7
        return today - dt.timedelta(days=days or 7 * words.startswith("last "))
    if found := re.fullmatch(r"([0-9]{4})[-/.]([0-9]{1,2})[-/.]([0-9]{1,2})", words):
        return dt.date(*map(int, found.groups()))
    if found := re.fullmatch(r"([0-9]{1,2})[-/.]([0-9]{1,2})(?:[-/.]([0-9]{2}|[0-9]{4})?)?", words):
        return _day_of_numbers(int(found[1]), int(found[2]), found[3] or "")
    number = r"(?P<day>[0-9]{1,2})(?:st|nd|rd|th|\.)?"
    for pattern in (rf"{number} (?P<month>[a-z]+)", rf"(?P<month>[a-z]+) {number}"):
        found = re.fullmatch(pattern + r"(?: (?P<year>[0-9]{4}))?", words)
        if found and (month := _position(found["month"], _MONTHS)):
            day = int(found["day"])
            return dt.date(int(found["year"] or today.year - ((month, day) > (today.month, today.day))), month, day)
    if re.fullmatch(r"[0-9]{1,2}", words):
        raise BadOption(f"is ambiguous. Write {int(words):02}:00 for a time of day, or {int(words)}h for an age.")
    raise BadOption(f"is not a time. {_EXAMPLES}")


def _position(word: str, names: tuple[str, ...]) -> int | None:
    """Return the number, from 1, of the name that starts with these three or more letters."""
    return next((number for number, name in enumerate(names, 1) if len(word) >= 3 and name.startswith(word)), None)


def _day_of_numbers(first: int, second: int, year: str) -> dt.date:
    """Return a date whose year comes last, if only one order of day and month is possible."""
    if len(year) != 4:
        raise BadOption("is ambiguous. Write a date as 2026-12-24, and a time of day as 02:00.")
    days: set[dt.date] = set()
    for month, day in ((first, second), (second, first)):
        with suppress(ValueError):
            days.add(dt.date(int(year), month, day))
    if len(days) > 1:
        raise BadOption(f"is ambiguous. Write the date as {min(days)} or {max(days)}.")
    if not days:
        raise ValueError("there is no such day")
    return days.pop()
