"""The queues' sums over a range of time, in columns of equal width: the series that charts draw."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from dibs.dashboard.wording import duration
from dibs.ledger.periods import DAY, HOUR, Window, floor
from dibs.ledger.statistics import MINUTE, Minute

#: The fewest columns that `Axis.since` leaves. It leaves a multiple of four, so that the labels fall on minutes.
_FEWEST = 8


class Axis(NamedTuple):
    """The columns of a chart."""

    #: In ms since 1970. The step is the width of a column.
    starts: range
    #: The last column is the present one.
    is_live: bool = True

    @classmethod
    def of(cls, window: Window, step: int, now: int) -> Axis:
        """Return the columns of the ledger's sums. A window that is empty gets one column."""
        return cls(window.starts(step) or range(window.start, window.start + step, step), window.end > now)

    @classmethod
    def last_hour(cls, now: int) -> Axis:
        """Return sixty minutes up to the present one."""
        end = floor(now, MINUTE) + MINUTE
        return cls(range(end - HOUR, end, MINUTE))

    def since(self, times: Iterable[int]) -> Axis:
        """Leave out the columns before the first that has one of these times, so that a short history is readable."""
        first = min((at for at in times if at >= self.starts.start), default=self.starts.start)
        needed = max(-((first - self.end) // self.starts.step), _FEWEST)
        return self._replace(starts=self.starts[-(needed + -needed % 4) :])

    @property
    def unit(self) -> str:
        """The width of a column in words: "per minute", "per 15 min"."""
        step = self.starts.step
        return "per " + ({MINUTE: "minute", HOUR: "hour", DAY: "day"}.get(step) or duration(step))

    @property
    def end(self) -> int:
        """The end of the last column."""
        return self.starts[-1] + self.starts.step


class Totals(NamedTuple):
    """The totals of all columns."""

    done: int
    retried: int
    dead: int
    cancelled: int
    #: Mean and longest waiting time in ms; None: nothing began.
    wait: float | None
    longest: int | None
    #: Mean running time in ms; None: nothing ended.
    run: float | None

    @property
    def outcomes(self) -> int:
        """How many runs had an outcome."""
        return self.done + self.retried + self.dead + self.cancelled

    @property
    def failures(self) -> int:
        """How many runs failed."""
        return self.retried + self.dead


class Columns:
    """The sums of some queues along an axis."""

    def __init__(self, minutes: Iterable[Minute], axis: Axis) -> None:
        self.axis = axis
        first, end, width = axis.starts.start, axis.end, axis.starts.step
        self._minutes = [minute for minute in minutes if first <= minute.start < end]
        self._places: list[list[Minute]] = [[] for _ in axis.starts]
        for minute in self._minutes:
            self._places[(minute.start - first) // width].append(minute)

    def by_queue(self) -> dict[str, Columns]:
        """Return the columns of each queue of which anything was recorded."""
        parted: dict[str, list[Minute]] = {}
        for minute in self._minutes:
            parted.setdefault(minute.queue, []).append(minute)
        return {queue: Columns(minutes, self.axis) for queue, minutes in parted.items()}

    def counts(self, kind: str) -> list[int]:
        """Return the sum of a field of `Minute` in each column."""
        return [sum(getattr(minute, kind) for minute in place) for place in self._places]

    def ended(self) -> list[int]:
        """Return how many runs had an outcome in each column."""
        kinds = [self.counts(kind) for kind in ("done", "retried", "dead", "cancelled")]
        return [sum(column) for column in zip(*kinds, strict=True)]

    def waits(self) -> list[float | None]:
        """Return the mean waiting time in ms; None: nothing began."""
        return [_mean(place, "waited", "waits") for place in self._places]

    def longest(self) -> list[float | None]:
        """Return the longest waiting time in ms; None: nothing began."""
        return [
            max(minute.longest for minute in place) if any(minute.waits for minute in place) else None
            for place in self._places
        ]

    def depths(self) -> list[float | None]:
        """Return how many jobs waited, or None if they were not counted."""
        return [
            sum(minute.depth or 0 for minute in place) if any(minute.depth is not None for minute in place) else None
            for place in self._places
        ]

    def totals(self) -> Totals:
        """Return the totals of all columns."""
        minutes = self._minutes
        done, retried, dead, cancelled = (sum(self.counts(kind)) for kind in ("done", "retried", "dead", "cancelled"))
        return Totals(
            done,
            retried,
            dead,
            cancelled,
            _mean(minutes, "waited", "waits"),
            max((minute.longest for minute in minutes if minute.waits), default=None),
            _mean(minutes, "ran", "runs"),
        )


def _mean(minutes: Sequence[Minute], total: str, count: str) -> float | None:
    counted: int = sum(getattr(minute, count) for minute in minutes)
    return sum(getattr(minute, total) for minute in minutes) / counted if counted else None
