"""The names of time zones, such as CET: how dibs prints them, and which offsets a typed one can mean."""

import datetime as dt
import functools
from collections.abc import Iterable
lazy import zoneinfo

#: Each of these has several offsets in the time zone database.
AMBIGUOUS_NAMES = frozenset({"CDT", "CST", "IST", "PST"})


def format_zone(moment: dt.datetime) -> str:
    """Return the zone of a time with its offset: "CET (UTC+01:00)"."""
    offset, name = str(dt.timezone(moment.utcoffset() or dt.timedelta())), moment.tzname() or ""
    return f"{name} ({offset})" if name[:1].isalpha() and name != offset else offset


def find_offsets(name: str, year: int, zone: dt.tzinfo | None) -> list[dt.timezone]:
    """Return the offsets of a name in lower case: in the user's zone if that uses the name, or else in all zones."""
    offsets = _offsets_in([zone], year).get(name) or _all_offsets(year).get(name, set())
    return [dt.timezone(offset) for offset in sorted(offsets)]


@functools.lru_cache(1)
def _all_offsets(year: int) -> dict[str, set[dt.timedelta]]:
    return _offsets_in(map(zoneinfo.ZoneInfo, zoneinfo.available_timezones()), year)


def _offsets_in(zones: Iterable[dt.tzinfo | None], year: int) -> dict[str, set[dt.timedelta]]:
    offsets: dict[str, set[dt.timedelta]] = {}
    for zone in zones:
        for month in (1, 7):
            moment = dt.datetime(year, month, 1, tzinfo=dt.UTC).astimezone(zone)
            offsets.setdefault((moment.tzname() or "").lower(), set()).add(moment.utcoffset() or dt.timedelta())
    return offsets
