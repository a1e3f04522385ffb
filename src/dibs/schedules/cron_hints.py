"""Advice for a refused cron expression or time zone, which was often pasted from another scheduler."""

from __future__ import annotations

import difflib
import re
import zoneinfo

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
    r"#|\b\d*(l|w|lw)\b": "L, W and # are not supported: run on all possible days, such as 28-31 or fri, and check "
    "the date in the task.",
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
