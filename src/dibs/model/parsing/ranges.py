"""A range of time: reads `--from` and `--to` as people type them, and states what was understood.

    read_range("23:00", "01:00", now=now_ms()).describe()  # from 2026-12-23 23:00 to 2026-12-24 01:00 CET (UTC+01:00)

A zone of None is the system's, which follows `TZ`.
"""

import datetime as dt
from typing import NamedTuple

from dibs.errors import BadOption
from dibs.model.parsing.times import WallTime, parse_time
from dibs.model.parsing.zone_names import format_zone

_DAY = dt.timedelta(days=1)


class Range(NamedTuple):
    """The time from `start` up to but not including `end`, in ms since 1970. A `start` of 0 means no lower bound."""

    start: int
    end: int
    #: The zone in which the range is shown.
    zone: dt.tzinfo | None = None

    @property
    def since(self) -> dt.datetime:
        """The start, as `app.control` takes it."""
        return dt.datetime.fromtimestamp(self.start / 1000, dt.UTC)

    @property
    def until(self) -> dt.datetime:
        """The end, as `app.control` takes it."""
        return dt.datetime.fromtimestamp(self.end / 1000, dt.UTC)

    def describe(self) -> str:
        """Return the range with its zone: "from 2026-12-24 02:00 to 03:00 CET (UTC+01:00)"."""
        end = self.until.astimezone(self.zone)
        if not self.start:
            return f"up to {end.date()} {_clock(end)} {format_zone(end)}"
        start = self.since.astimezone(self.zone)
        is_repeated = _ms(start.replace(tzinfo=self.zone, fold=0)) != self.start  # the clocks went back
        first_zone = "" if format_zone(start) == format_zone(end) and not is_repeated else f" {format_zone(start)}"
        last_day = "" if start.date() == end.date() else f"{end.date()} "
        return f"from {start.date()} {_clock(start)}{first_zone} to {last_day}{_clock(end)} {format_zone(end)}"

    def as_typed(self) -> tuple[str, str]:
        """Return values for `--from` and `--to` that mean this range on any day and in any zone."""
        start, end = (moment.astimezone(self.zone) for moment in (self.since, self.until))
        return _iso(start), _iso(end)


def read_range(
    start: str | None, end: str | None, *, now: int, zone: dt.tzinfo | None = None, default: float | None = None
) -> Range:
    """Return the range between two typed times. It ends now at the latest.

    A time without a day is the latest such time that is past, and before an end that has a day. An end that fits
    many days is the first such time after the start. A day without a time counts in full. A time that occurred twice,
    because the clocks went back, is read so that the range includes both.

    Args:
        start, end: the typed times. None or "" if one is not given.
        now: in ms since 1970.
        zone: the user's zone.
        default: the length in seconds if `start` is not given. None for no lower bound.

    Raises:
        BadOption: a time is invalid or ambiguous, or the range is empty.
    """
    first = parse_time(start, now=now, zone=zone) if start else None
    last = parse_time(end, now=now, zone=zone) if end else now
    if first is None:
        until = min(now, _resolve(last, now, is_end=True))
        return Range(0 if default is None else max(0, until - int(default * 1000)), until, zone)
    latest = now
    if isinstance(first, WallTime) and first.day is None and isinstance(last, WallTime) and last.day is not None:
        latest = min(now, _resolve(last, now, is_end=True) - 1)
    since = _resolve(first, latest, is_end=False)
    if since > now:
        raise BadOption(f"{start!r} is in the future. It is now {_moment(now, zone)}.")
    if isinstance(last, WallTime) and last.repeats != "never":
        last = _first_after(last, since)
    until = _resolve(last, now, is_end=True)
    if since >= until:
        raise BadOption(
            f"The range must start before it ends, but it starts at {_moment(since, zone)} and ends at "
            f"{_moment(until, zone)}."
        )
    return Range(since, min(until, now), zone)


def _first_after(end: WallTime, since: int) -> WallTime:
    """Return an end that repeats, on the first day that puts it after the start."""
    day = _day_of(since, end.zone)
    while not end.fits(day) or (end.clock is not None and _readings(end, day)[-1] <= since):
        day += _DAY
    return end._replace(day=day)


def _resolve(time: int | WallTime, latest: int, *, is_end: bool) -> int:
    """Return a time in ms. If it has no day, it is the last one up to `latest`."""
    if isinstance(time, int):
        return time
    day = time.day
    if day is None:
        day = _day_of(latest, time.zone)
        if _readings(time, day)[0] > latest:
            day -= _DAY
    if time.clock is None:
        return _ms(dt.datetime.combine(day + _DAY * is_end, dt.time(), time.zone))
    readings = _readings(time, day)
    wall = _wall(time, day)
    if time.clock % _DAY and _ms(wall) > _ms(wall.replace(fold=1)):
        raise BadOption(
            f"There was no {_clock(wall)} on {wall.date()}, because the clocks went forward. "
            "Write an earlier or a later time."
        )
    return readings[-1] if is_end else readings[0]


def _readings(time: WallTime, day: dt.date) -> list[int]:
    """Return the moments at which clocks showed this time on this day, in order."""
    wall = _wall(time, day)
    first, second = _ms(wall), _ms(wall.replace(fold=1))
    return [first, second] if first < second else [first]


def _wall(time: WallTime, day: dt.date) -> dt.datetime:
    return dt.datetime.combine(day, dt.time(), time.zone) + (time.clock or dt.timedelta())


def _ms(moment: dt.datetime) -> int:
    return round(moment.timestamp() * 1000)


def _day_of(ms: int, zone: dt.tzinfo | None) -> dt.date:
    return dt.datetime.fromtimestamp(ms / 1000, zone).date()


def _moment(ms: int, zone: dt.tzinfo | None) -> str:
    moment = dt.datetime.fromtimestamp(ms / 1000, dt.UTC).astimezone(zone)
    return f"{moment.date()} {_clock(moment)} {format_zone(moment)}"


def _clock(moment: dt.datetime) -> str:
    return f"{moment:%H:%M:%S}".removesuffix(":00")


def _iso(moment: dt.datetime) -> str:
    return moment.isoformat(
        timespec="milliseconds" if moment.microsecond else "seconds" if moment.second else "minutes"
    )
