"""Parses the expression and the zone of a `Cron`.

Each error names the mistake and shows the right form, because the text was often pasted from another scheduler.
"""

import datetime as dt
import difflib
import re
import zoneinfo
from collections.abc import Iterable

import msgspec

from dibs.errors import BadOption
from dibs.schedules.cron_pattern import LAST, CronPattern, NthWeekday
from dibs.text import notices

_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
#: In characters. An expression that lists every value of every field has under 500.
_LONGEST = 10_000
_ITEM = re.compile(r"(?:\*|(?P<first>\w+)(?:-(?P<last>\w+))?)(?:/0*(?P<step>\d{1,9}))?", re.ASCII)
_NUMBER = re.compile(r"0*([0-9]{1,2})")
_NTH_WEEKDAY = re.compile(r"(?P<weekday>[0-9]+|[a-z]{3})(?:l|#(?P<nth>[1-5]))")
#: An attempt to use one of them, and not a word such as "jul".
_HASH_OR_L = re.compile(r"#|(^|[^a-z]|sun|mon|tue|wed|thu|fri|sat|day)l(?![a-z])")
_MONTH_DAYS = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
#: Anything that some dialect of cron accepts in a field.
_FIELD = r"(?:[\d*?/,#lw-]|sun|mon|tue|wed|thu|fri|sat|jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)+"
_REGIONS = "africa|america|antarctica|asia|atlantic|australia|etc|europe|indian|pacific|us"
_NAME_THE_WEEKDAY = "Write the weekday as a name, such as mon, because Quartz and AWS count Sunday as 1."
#: The first pattern that matches gives the hint.
_HINTS = {
    r"^cron\(": f"Leave out cron( ) and the year, and write * instead of ?. {_NAME_THE_WEEKDAY}",
    r"^@every|^rate\(": "For an interval, use Every(minutes=5).",
    r"^@reboot": "To run code when a worker starts, use @app.on_start.",
    r"""^(- )?\w+ ?: |^['"`]|^\w+ ?= ?['"]""": "Give only the five fields, without a key or quotes around them.",
    rf"tz=|^(\S+ ){{1,5}}(({_REGIONS})/\S+|utc)$": "Give the time zone separately, as in zone='Europe/Berlin'.",
    r"^(\S+ ){5}# ": "Leave out the comment.",
    rf"^(?=.*\?)({_FIELD} ){{5,6}}{_FIELD}$": "Leave out seconds and the year, and write * instead of ?. "
    f"{_NAME_THE_WEEKDAY}",
    r"^(\S+ ){0,4}\S*(, | ,)": "A list must have no spaces and no empty items.",
    rf"^({_FIELD} ){{5,6}}{_FIELD}$": "Seconds and years are not supported; for seconds, use Every(seconds=30).",
    r"^(\S+ ){5}|^@\w+ ": "Leave out the command of a crontab line.",
    r"\b(\d*w|lw|l-\d+)\b": "W and L-n are not supported: run on all possible days, such as 26-31, and check the "
    "date in the task.",
    r"\?.*\d\S*$": f"Write * instead of ?. {_NAME_THE_WEEKDAY}",
    r"\?": "Write * instead of ?.",
    r"\bh\b": "H is not supported. Write a number.",
}
#: Abbreviations that people use for a place. As IANA names, EST and MST exist and never change to summer time.
_PLACES = {
    "America/New_York": "EST EDT ET",
    "America/Chicago": "CST CDT CT",
    "America/Denver": "MST MDT MT",
    "America/Los_Angeles": "PST PDT PT",
    "Europe/London": "BST",
    "Europe/Berlin": "CEST",
}


class _Field(msgspec.Struct, frozen=True):
    label: str
    low: int
    high: int
    #: The names of the values from `low` on.
    names: tuple[str, ...] = ()


_MINUTE = _Field("minute", 0, 59)
_HOUR = _Field("hour", 0, 23)
_DAY = _Field("day of the month", 1, 31)
_MONTH = _Field("month", 1, 12, ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"))
_WEEKDAY = _Field("weekday", 0, 7, ("sun", "mon", "tue", "wed", "thu", "fri", "sat"))


def parse(expression: object) -> CronPattern:
    """Return the pattern of a cron expression, or raise `BadOption`."""
    if isinstance(expression, str) and len(expression) > _LONGEST:
        raise BadOption(f"The cron expression has {len(expression):,} characters; the limit is {_LONGEST:,}.")
    text = " ".join(str(expression).lower().split())
    try:
        if not isinstance(expression, str):
            raise BadOption("the expression must be a string")
        if invalid := re.search(r"[^\t -~]", expression.strip(" \t\r\n")):
            raise BadOption(f"the character {invalid[0]!r} is not allowed")
        return _parse_fields(_ALIASES.get(text, text).split())
    except BadOption as error:
        hint = hint_for_expression(text)
        raise BadOption(f"Cron({expression!r}): {error}.{hint} Example: Cron('30 9 * * mon-fri')") from None


def normalize(expression: str) -> str:
    """Return a valid expression with single spaces, in lower case. L is a capital, because l looks like 1."""
    return re.sub(r"(?<!ju)l\b", "L", " ".join(expression.lower().split()))


def _parse_fields(fields: list[str]) -> CronPattern:
    if fields and fields[0].startswith("@"):
        raise BadOption(f"the only aliases are {', '.join(_ALIASES)}")
    if len(fields) != 5:
        raise BadOption(f"expected five fields (minute, hour, day of the month, month, weekday), got {len(fields)}")
    minute, hour, day, month, weekday = fields
    pattern = CronPattern(
        minutes=_parse_field(minute, _MINUTE),
        hours=_parse_field(hour, _HOUR),
        days=() if day == "*" and weekday != "*" else _parse_field(day, _DAY),
        months=_parse_field(month, _MONTH),
        weekdays=() if weekday == "*" else _parse_weekdays(weekday),
        has_fixed_hours=not hour.startswith("*"),
    )
    if "*" not in (day, weekday) and "*/" in day + weekday:  # implementations of cron disagree about this
        raise BadOption(
            "with */n in a day field it is unclear whether one or both day fields must match. Set one of them to *, "
            "or write a range such as 1-31/2 to run when either matches"
        )
    longest = max(_MONTH_DAYS[number - 1] for number in pattern.months)
    if not pattern.weekdays and pattern.days[0] > longest:
        raise BadOption(f"this date never occurs, because month {month} has at most {longest} days")
    return pattern


def _parse_weekdays(text: str) -> tuple[int | NthWeekday, ...]:
    weekdays: set[int | NthWeekday] = set()
    for item in text.split(","):
        if match := _NTH_WEEKDAY.fullmatch(item):
            weekdays.add((_parse_value(match["weekday"], _WEEKDAY) or 7, int(match["nth"] or LAST)))
        elif _HASH_OR_L.search(item):
            raise BadOption(
                f"weekday {item!r} must be one weekday with #1 to #5 or L after it, such as mon#1 for the first "
                "Monday of the month or friL for its last Friday"
            )
        else:
            weekdays.update(value or 7 for value in _parse_item(item, _WEEKDAY))
    return tuple(weekdays)


def _parse_field(text: str, field: _Field) -> tuple[int, ...]:
    return tuple(sorted({value for item in text.split(",") for value in _parse_item(item, field)}))


def _parse_item(item: str, field: _Field) -> Iterable[int]:
    if field is _DAY and item == "l":
        return [LAST]
    if field is _DAY and _HASH_OR_L.search(item):
        raise BadOption(
            f"{field.label} {item!r} is not supported. Write L alone or in a list (15,L) for the last day. mon#1 and "
            "friL belong in the weekday field"
        )
    match = _ITEM.fullmatch(item)
    if match is None:
        raise BadOption(
            f"{field.label} {item!r} must be *, a value in {field.low}-{field.high}, a range (1-5) or a step (*/2)"
        )
    first = _parse_value(match["first"], field) if match["first"] else field.low
    if match["last"]:
        last = _parse_value(match["last"], field)
        if field is _WEEKDAY and first:  # Sunday ends "fri-sun", but is the whole of "sun-sun"
            last = last or 7
    else:
        last = first if match["first"] and not match["step"] else field.high
    step, size = int(match["step"] or 1), len(field.names) or field.high - field.low + 1
    if not 1 <= step <= size:
        raise BadOption(
            f"the step in {field.label} {item!r} must be 1-{size}; for other intervals, use a rule such as "
            "Every(minutes=90)"
        )
    if first > last:
        raise BadOption(f"{field.label} range {item} runs backwards; write {_unwrap(first, last, step, field)}")
    return range(first, last + 1, step)


def _unwrap(first: int, last: int, step: int, field: _Field) -> str:
    """Return a list with the values of a range that passes the end of its field."""
    if step == 1:
        return f"{first}-{field.high},{field.low}-{last}"
    start = 1 if field is _WEEKDAY else field.low  # 0 is 7 again
    return ",".join(map(str, [*range(first, field.high + 1), *range(start, last + 1)][::step]))


def _parse_value(text: str, field: _Field) -> int:
    if text in field.names:
        return field.low + field.names.index(text)
    if (number := _NUMBER.fullmatch(text)) and field.low <= int(number[1]) <= field.high:
        return int(number[1])
    names = f" or one of {', '.join(field.names)}" if field.names else ""
    raise BadOption(f"{field.label} {text!r} must be {field.low}-{field.high}{names}")


def load_zone(name: object) -> dt.tzinfo:
    """Return the time zone with this name, or raise `BadOption`. UTC needs no time zone data."""
    if name == "UTC":
        return dt.UTC
    if not isinstance(name, str) or name == "localtime":  # workers on two machines would disagree about localtime
        raise BadOption(f"zone={name!r}: must be the name of an IANA time zone, such as 'Europe/Berlin'.")
    try:
        return zoneinfo.ZoneInfo(name)
    except zoneinfo.ZoneInfoNotFoundError, ValueError, OSError:
        raise BadOption(f"zone={name!r:.80}: {explain_unknown_zone(name)}") from None


def warn_of_fixed_zone(name: str) -> None:
    """Warn if a valid zone is named like a place's time, but lacks its summer time."""
    if place := place_of(name):
        notices.warn(
            f"zone={name!r} has no summer time, so in summer it ticks an hour later than the clock in {place!r}. "
            f"Write zone={place!r}, or the name of your own city."
        )


def hint_for_expression(text: str) -> str:
    """Return a sentence to append to the error for this normalized expression, or ""."""
    return next((f" {hint}" for pattern, hint in _HINTS.items() if re.search(pattern, text[:200])), "")


def place_of(abbreviation: str) -> str | None:
    """Return the zone that people usually mean by an abbreviation."""
    return next((place for place, names in _PLACES.items() if abbreviation.upper() in names.split()), None)


def explain_unknown_zone(name: str) -> str:
    """Return why a zone cannot be loaded, and what to write instead."""
    zones = sorted(zoneinfo.available_timezones())
    if not zones:
        return "this system has no time zone data. Install it: pip install tzdata"
    known = {key.lower(): zone for zone in zones for key in (zone, zone.rpartition("/")[2])}
    hint = ""
    if re.search(r"[+-]\d", name):
        hint = " Fixed offsets have names with the sign reversed: UTC+2 is 'Etc/GMT-2'."
    elif place := place_of(name):
        hint = f" Did you mean {place!r}?"
    elif similar := difflib.get_close_matches(name.lower(), known, n=1, cutoff=0.9):  # or WEST would match EST
        hint = f" Did you mean {known[similar[0]]!r}?"
    return f"unknown time zone. Use an IANA name such as 'Europe/Berlin'.{hint}"
