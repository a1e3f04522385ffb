"""Parses one time as people type it: `02:00`, `yesterday 2am`, `2026-12-24 02:00`, ISO 8601, or an age like `3h`.

The result says only what was typed. `dibs.model.parsing.ranges` decides which day a bare `02:00` means.
"""

import datetime as dt
import re
from contextlib import suppress
from typing import Literal, NamedTuple

from dibs.errors import BadOption
from dibs.model.parsing.amounts import normalize_words, parse_duration
from dibs.model.parsing.zone_names import find_offsets

_EXAMPLES = "Write 02:00, 'yesterday 2am', '2026-12-24 02:00', 2026-12-24T02:00+01:00, or an age such as 3h."
_LONGEST_TEXT = 80
#: Every system can convert the local times of these years.
_YEARS = range(1971, 3000)
#: No zone is more hours behind UTC.
_MOST_HOURS_BEHIND = 12

_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_MONTHS = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november",
    "december",
)  # fmt: skip

_CLOCK = re.compile(
    r"(?:^| |(?<=[0-9])t)(?:at )?(?P<hour>[0-9]{1,2})(?=:| ?[ap]m)"
    r"(?::(?P<minute>[0-9]{2})(?::(?P<second>[0-9]{2})(?:[.,](?P<fraction>[0-9]+))?)?)? ?(?P<half>[ap]m)?"
    r"(?: ?(?P<zone>z|(?:utc|gmt)?(?P<sign>[+-])(?P<hours>[0-9]{1,2}):?(?P<minutes>[0-5][0-9])?|utc|gmt))?(?: |$)"
)
#: A zone's name before its offset, as `format_zone` prints it. On Windows the name has several words.
_NAMED_OFFSET = re.compile(r"(?<=:[0-9]{2}) (?![ap]m )(?P<name>[^0-9]+) \((?P<offset>utc[-+:0-9]*)\)$")
#: The distance from now that commands print after a time.
_DISTANCE = re.compile(r" \((?:in [^()]+|[^()]+ ago)\)$")
_RANGE_SEPARATOR = re.compile(r" ?(?:[-\u2013\u2014]|\.\.) ?| to | until ")

_Repeats = Literal["daily", "weekly", "yearly", "never"]


class WallTime(NamedTuple):
    """A day, a time of day, or both."""

    day: dt.date | None
    #: The time since midnight on the clock's face, up to 24:00.
    clock: dt.timedelta | None
    #: The typed offset, or else the user's zone. None is the system's zone.
    zone: dt.tzinfo | None
    #: A weekday and a date without a year fit many days. `day` is then the latest one up to today.
    repeats: _Repeats

    def fits(self, day: dt.date) -> bool:
        """Tell whether the typed text can mean this day."""
        if self.day is None:
            return True
        if self.repeats == "weekly":
            return day.weekday() == self.day.weekday()
        if self.repeats == "yearly":
            return (day.month, day.day) == (self.day.month, self.day.day)
        return day == self.day


def parse_time(text: str, *, now: int, zone: dt.tzinfo | None) -> int | WallTime:
    """Return a wall time, or for an age the time in ms since 1970.

    Raises:
        BadOption: the text is not a time, or it is ambiguous.
    """
    if len(text) > _LONGEST_TEXT:
        raise BadOption(f"{text[:_LONGEST_TEXT]!r}... is not a time. {_EXAMPLES}")
    words = _DISTANCE.sub("", normalize_words(text.replace(", ", " ")))
    try:
        return _parse(words, now, zone)
    except BadOption as error:
        reason = str(error)
    except ValueError as error:
        reason = f"is not a valid time: {error}."
    raise BadOption(f"{text!r} {_explain_range(words, now, zone) or reason}")


def _parse(words: str, now: int, zone: dt.tzinfo | None) -> int | WallTime:
    if words == "now":
        return now
    with suppress(BadOption):
        return max(0, now - round(parse_duration(words.removeprefix("-").removesuffix(" ago")) * 1000))
    words = re.sub(r"\bmidnight\b", "0:00", re.sub(r"\bnoon\b", "12:00", words))
    named = _NAMED_OFFSET.search(words)
    if named and not _names_day(named["name"]):
        words = f"{words[: named.start()]} {named['offset']}"
    clock = None
    if found := _CLOCK.search(words):
        before, after = words[: found.start()], words[found.end() :]
        clock, zone = _clock(found), _offset(found) or zone
        if after.isalpha() and not found["zone"] and not _names_day(after):
            zone, after = _named_zone(after, now, zone), ""
        words = f"{before} {after}".strip()
        if not words:
            return WallTime(None, clock, zone, "daily")
    day, repeats = _day(words, dt.datetime.fromtimestamp(now / 1000, zone).date())
    if day.year not in _YEARS:
        raise ValueError(f"the year must be between {_YEARS[0]} and {_YEARS[-1]}")
    return WallTime(day, clock, zone, repeats)


def _explain_range(words: str, now: int, zone: dt.tzinfo | None) -> str | None:
    """Return what to type instead, if the words are two times."""
    for found in _RANGE_SEPARATOR.finditer(words):
        start, end = words[: found.start()].removeprefix("from "), words[found.end() :]
        with suppress(BadOption, ValueError):
            _parse(start, now, zone)
            _parse(end, now, zone)
            offset = f" For an offset, write UTC-{end}." if re.search(r"-(0[0-9]|1[0-2]):[03]0$", words) else ""
            return f"is a range. Give {start!r} as the start and {end!r} as the end.{offset}"
    return None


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
    if found["zone"].startswith("-") and not _is_minus_sign(found):
        raise BadOption("is ambiguous. Give the end of a range separately, or write an offset as UTC-05:00.")
    offset = dt.timedelta(hours=int(found["hours"] or 0), minutes=int(found["minutes"] or 0))
    if offset.days:
        raise ValueError("the offset must be less than 24 hours")
    return dt.timezone(-offset if found["sign"] == "-" else offset)


def _is_minus_sign(found: re.Match[str]) -> bool:
    """Tell whether a dash after a time is written as programs write an offset, and not as in 9:00-11:00."""
    if int(found["hours"]) > _MOST_HOURS_BEHIND or len(found["hours"]) == 1:
        return False
    follows_space = found.string[found.start("zone") - 1] == " "
    if re.search(r"[0-9]{4}", found.string[: found.start()]):  # a date with its year
        return follows_space or found[0].startswith("t") or found["second"] is not None
    return follows_space and ":" not in found["zone"]


def _names_day(words: str) -> bool:
    return any(word in {"today", "yesterday"} or _position(word, _WEEKDAYS) for word in words.split())


def _named_zone(name: str, now: int, zone: dt.tzinfo | None) -> dt.tzinfo:
    offsets = find_offsets(name, dt.datetime.fromtimestamp(now / 1000, dt.UTC).year, zone)
    if not offsets:
        raise BadOption(f"is not a time. {_EXAMPLES}")
    if len(offsets) > 1:
        raise BadOption(f"is ambiguous. Write the zone as {' or '.join(map(str, offsets))}.")
    return offsets[0]


def _day(words: str, today: dt.date) -> tuple[dt.date, _Repeats]:
    if words in {"today", "yesterday"}:
        return today - dt.timedelta(days=words == "yesterday"), "never"
    if weekday := _position(words.removeprefix("last "), _WEEKDAYS):
        days = (today.isoweekday() - weekday) % 7
        if words.startswith("last "):
            return today - dt.timedelta(days=days or 7), "never"
        return today - dt.timedelta(days=days), "weekly"
    first, _, rest = words.partition(" ")
    if weekday := _position(first, _WEEKDAYS):
        day = _date(rest, today)
        if day.isoweekday() != weekday:
            raise ValueError(f"{day} is a {_WEEKDAYS[day.weekday()].title()}")
        return day, "never"
    day = _date(words, today)
    return day, "never" if str(day.year) in words else "yearly"


def _date(words: str, today: dt.date) -> dt.date:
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
    if re.fullmatch(r"[0-9]{1,3}", words):
        if int(words) > 24:
            raise BadOption(f"needs a unit. Write {words}m or {words}h for an age.")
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
