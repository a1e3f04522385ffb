"""The rules that say when a schedule ticks: `Cron` and `Every`.

Rules are immutable values and never read the clock. The cron parser and `zoneinfo` are imported by the first `Cron`,
which keeps `import dibs` light.
"""

import datetime as dt
import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Literal, get_args

from dibs.errors import BadOption
from dibs.model.amounts import FINITE, check_number
from dibs.model.values import Value, shown_fields
lazy from dibs.schedules import cron_syntax

CatchUp = Literal["last", "none", "all"]

EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
MILLISECOND = dt.timedelta(milliseconds=1)
_SHORTEST, _LONGEST = dt.timedelta(seconds=1), dt.timedelta(days=36_525)


class _Unnamed(str):
    """The default zone, which `lacks_zone` tells from an explicit "UTC"."""

    __slots__ = ()


_DEFAULT_ZONE = _Unnamed("UTC")


class Rule(Value, ABC):
    """The times at which a schedule ticks, and how it treats missed and overlapping ticks."""

    def __init__(self, catch_up: CatchUp, overlap: bool) -> None:
        if catch_up not in get_args(CatchUp):
            raise BadOption(f"catch_up={catch_up!r}: must be 'last', 'none' or 'all'.")
        if not isinstance(overlap, bool):
            raise BadOption(f"overlap={overlap!r}: must be True or False.")
        if catch_up == "all" and not overlap:
            raise BadOption("catch_up='all' enqueues several jobs at once. Write catch_up='all', overlap=True.")
        self._catch_up: CatchUp = catch_up
        self._overlap = overlap

    @property
    def catch_up(self) -> CatchUp:
        """Which missed ticks run after downtime."""
        return self._catch_up

    @property
    def overlap(self) -> bool:
        """Whether a tick is enqueued while the previous job is unfinished."""
        return self._overlap

    def after(self, moment: dt.datetime) -> dt.datetime:
        """Return the first tick strictly after `moment`, as an aware datetime in the rule's zone.

        Raises:
            BadOption: `moment` is not an aware datetime, or the tick is outside the years 1 to 9999.
        """
        if not isinstance(moment, dt.datetime) or moment.tzinfo is None or moment.utcoffset() is None:
            raise BadOption(f"after({moment!r}) needs a datetime with a time zone, such as datetime.now(UTC).")
        try:
            return self._after(moment.astimezone(dt.UTC))
        except OverflowError:
            raise BadOption(f"The tick of {self!r} after {moment} is outside the range of datetime.") from None

    def __repr__(self) -> str:
        catch_up = "" if self._catch_up == "last" else f", catch_up={self._catch_up!r}"
        overlap = ", overlap=True" if self._overlap else ""
        return f"{type(self).__name__}({self._format_arguments()}{catch_up}{overlap})"

    def __iter__(self) -> Iterator[tuple[str, object]]:
        """Yield each property's name and value. FastAPI tries `dict(rule)` before `vars(rule)`, which is private."""
        return iter(shown_fields(self).items())

    def __eq__(self, other: object) -> bool:
        return repr(self) == repr(other) if isinstance(other, Rule) else NotImplemented

    def __hash__(self) -> int:
        return hash(repr(self))

    @abstractmethod
    def _after(self, moment: dt.datetime) -> dt.datetime:
        """Return the first tick after a moment in UTC."""

    @abstractmethod
    def _format_arguments(self) -> str:
        """Return the arguments that define the ticks, normalized, because equality depends on them."""


class Cron(Rule):
    """Tick at the times of a cron expression: `Cron("0 9 * * mon-fri", zone="America/New_York")`.

    When clocks change, a rule with fixed hours ticks once: at the end of the gap if its time is skipped, and the
    first time if it is repeated. A rule whose hour starts with `*` ticks whenever the local clock matches.

    Args:
        expression: minute, hour, day of the month, month and weekday (0 and 7 are Sunday). Each is `*`, a value
            (`5`, `jan`, `mon`), a range (`1-5`), a step (`*/15`, `10-50/20`) or a list of these. The day `L` is the
            last of the month, the weekday `mon#1` its first Monday, and `friL` its last Friday. If both day fields
            are restricted, either may match. Aliases: `@hourly`, `@daily`, `@midnight`, `@weekly`, `@monthly`,
            `@yearly` and `@annually`.
        zone: the name of an IANA time zone. "EST" and "MST" have no summer time, and cause a warning. Under
            Django, a rule with hours or days requires it, unless `TIME_ZONE` is UTC.
        catch_up: which missed ticks run after downtime: "last", "none", or "all" (up to 100; needs `overlap`).
        overlap: enqueue a tick even if the previous job is unfinished. By default that tick is skipped.

    Raises:
        BadOption: the expression or an option is invalid, the date never occurs, or the zone is unknown.
    """

    _lacks_zone = False

    def __init__(
        self, expression: str, *, zone: str = _DEFAULT_ZONE, catch_up: CatchUp = "last", overlap: bool = False
    ) -> None:
        super().__init__(catch_up, overlap)
        self._pattern = cron_syntax.parse(expression)
        self._zone = cron_syntax.load_zone(zone)
        if zone is _DEFAULT_ZONE:
            self._lacks_zone = True
        self._expression = cron_syntax.normalize(expression)
        if not sys._getframe(1).f_globals.get("__name__", "").startswith("dibs."):  # noqa: SLF001 -- not a stored rule
            cron_syntax.warn_of_fixed_zone(zone)

    @property
    def expression(self) -> str:
        """The expression with single spaces, in lower case except for `L`."""
        return self._expression

    @property
    def zone(self) -> str:
        """The name of the time zone."""
        return str(self._zone)

    def _after(self, moment: dt.datetime) -> dt.datetime:
        return self._pattern.after(moment, self._zone).astimezone(self._zone)

    def _format_arguments(self) -> str:
        return repr(self._expression) + ("" if self.zone == "UTC" else f", zone={self.zone!r}")


class Every(Rule):
    """Tick at a fixed interval, given with the keywords of `timedelta`: `Every(minutes=5)`.

    Ticks count from 1970-01-01 00:00 UTC, so a restart does not shift them. `Every(days=1)` ticks at midnight UTC
    and `Every(weeks=1)` on Thursdays. Use `Cron` to choose the time or the day.

    Args:
        catch_up, overlap: as for `Cron`.

    Raises:
        BadOption: the interval is under one second or over 100 years, or an option is invalid.
    """

    def __init__(
        self,
        *,
        weeks: float = 0,
        days: float = 0,
        hours: float = 0,
        minutes: float = 0,
        seconds: float = 0,
        milliseconds: float = 0,
        microseconds: float = 0,
        catch_up: CatchUp = "last",
        overlap: bool = False,
    ) -> None:
        super().__init__(catch_up, overlap)
        self._interval = _make_interval(
            weeks=weeks,
            days=days,
            hours=hours,
            minutes=minutes,
            seconds=seconds,
            milliseconds=milliseconds,
            microseconds=microseconds,
        )

    @property
    def interval(self) -> dt.timedelta:
        """The time between two ticks, rounded to milliseconds."""
        return self._interval

    def _after(self, moment: dt.datetime) -> dt.datetime:
        return EPOCH + ((moment - EPOCH) // self._interval + 1) * self._interval

    def _format_arguments(self) -> str:
        for unit in ("days", "hours", "minutes", "seconds"):
            count, rest = divmod(self._interval, dt.timedelta(**{unit: 1}))
            if not rest:
                return f"{unit}={count}"
        return f"seconds={self._interval.total_seconds()}"


def lacks_zone(rule: object) -> bool:
    """Tell whether this is a `Cron` with hours or days, whose author named no zone. That is not stored."""
    if not isinstance(rule, Cron) or not rule._lacks_zone:  # noqa: SLF001 -- of this module
        return False
    return rule.expression != "@hourly" and rule.expression.split()[1:] != ["*"] * 4


def _make_interval(**units: float) -> dt.timedelta:
    rule = "given in finite numbers"
    units = {unit: check_number(f"Every({unit}", value, -FINITE, FINITE, rule) for unit, value in units.items()}
    try:
        interval = dt.timedelta(**units)
    except OverflowError:
        interval = None
    if interval is None or not _SHORTEST <= interval <= _LONGEST:
        given = ", ".join(f"{unit}={value!r}" for unit, value in units.items() if value != 0)
        raise BadOption(f"Every({given}): the interval must be from 1 second to 100 years. Example: Every(minutes=5)")
    return round(interval / MILLISECOND) * MILLISECOND  # times are stored in milliseconds
