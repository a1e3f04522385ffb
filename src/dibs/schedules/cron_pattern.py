"""A parsed cron expression, and the search for its next tick across clock changes.

A wall time is a naive datetime as a local clock shows it. Moments are compared in UTC, because Python compares two
datetimes of the same zone by their wall time.
"""

import datetime as dt
from bisect import bisect_left, bisect_right
from calendar import monthrange

import msgspec

#: `L`: the last day of a month, or the last of its Fridays.
LAST = -1
#: A weekday, and which of them in the month: 1 to 5, or `LAST`.
NthWeekday = tuple[int, int]
_MINUTE, _DAY = dt.timedelta(minutes=1), dt.timedelta(days=1)


class CronPattern(msgspec.Struct, frozen=True, kw_only=True):
    """The values that each field allows, in ascending order. A date must match `days` or `weekdays`."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    #: May include `LAST`.
    days: tuple[int, ...]
    months: tuple[int, ...]
    #: Monday is 1, Sunday is 7. In no order.
    weekdays: tuple[int | NthWeekday, ...]
    #: Whether each wall time ticks exactly once, even if a clock change skips or repeats it.
    has_fixed_hours: bool

    def after(self, moment: dt.datetime, zone: dt.tzinfo) -> dt.datetime:
        """Return the first tick after `moment`. Both are in UTC."""
        wall = moment.astimezone(zone).replace(tzinfo=None)
        first, second = _to_utc(wall, zone)
        wall -= second - first  # in a repeated hour, earlier wall times may come again
        found: list[dt.datetime] = []
        while True:
            wall = self._next_wall_time(wall)
            ticks = self._ticks_at(wall, zone)
            found += [tick for tick in ticks if tick > moment]
            if ticks and ticks[0] > moment:  # no later wall time can tick earlier
                return min(found)

    def _next_wall_time(self, wall: dt.datetime) -> dt.datetime:
        day = wall.date()
        if self._matches(day):
            for hour in self.hours[bisect_left(self.hours, wall.hour) :]:
                index = bisect_right(self.minutes, wall.minute) if hour == wall.hour else 0
                if index < len(self.minutes):
                    return dt.datetime.combine(day, dt.time(hour, self.minutes[index]))
        day += _DAY
        while not self._matches(day):
            day += _DAY
        return dt.datetime.combine(day, dt.time(self.hours[0], self.minutes[0]))

    def _matches(self, day: dt.date) -> bool:
        if day.month not in self.months:
            return False
        weekday, weekdays = day.isoweekday(), self.weekdays
        return (
            day.day in self.days
            or weekday in weekdays
            or (weekday, (day.day + 6) // 7) in weekdays
            or (LAST in self.days and _days_left(day) == 0)
            or ((weekday, LAST) in weekdays and _days_left(day) < 7)
        )

    def _ticks_at(self, wall: dt.datetime, zone: dt.tzinfo) -> tuple[dt.datetime, ...]:
        first, second = _to_utc(wall, zone)
        if not self.has_fixed_hours:
            return (first, second) if first <= second else ()
        while first > second:
            wall += _MINUTE
            first, second = _to_utc(wall, zone)
        return (first,)


def _days_left(day: dt.date) -> int:
    return monthrange(day.year, day.month)[1] - day.day


def _to_utc(wall: dt.datetime, zone: dt.tzinfo) -> tuple[dt.datetime, dt.datetime]:
    """Return both readings of a wall time: ascending if it is repeated, descending if it is skipped (PEP 495)."""
    return wall.replace(tzinfo=zone, fold=0).astimezone(dt.UTC), wall.replace(tzinfo=zone, fold=1).astimezone(dt.UTC)
