"""Sums the queues' statistics into columns of equal width, and draws them as SVG: bars and lines over time.

Charts are drawn in a box of fixed units that is stretched to the available space, so they contain no text: the
template adds the labels and axes. Their parts are numbers, so no untrusted text is inserted unescaped.
"""

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from markupsafe import Markup

from dibs.dashboard import wording
from dibs.dashboard.zones import local
from dibs.ledger.periods import DAY, HOUR, Window, floor
from dibs.ledger.releases import Release
from dibs.ledger.statistics import MINUTE, Minute

#: The box: units per column, and its height.
_STEP, _HEIGHT = 10, 100
_GAP = 2
#: The minimum height of a bar, so that one job among a million is visible.
_LEAST = 2.5
#: The share of a chart's width that the name of a release needs, and the most characters of it that are shown.
_LABEL_ROOM, _LABEL_LENGTH = 0.3, 12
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
        return "per " + ({MINUTE: "minute", HOUR: "hour", DAY: "day"}.get(step) or wording.duration(step))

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


class ColumnSums:
    """The sums of some queues along an axis."""

    def __init__(self, minutes: Iterable[Minute], axis: Axis) -> None:
        self.axis = axis
        first, end, width = axis.starts.start, axis.end, axis.starts.step
        self._minutes = [minute for minute in minutes if first <= minute.start < end]
        self._places: list[list[Minute]] = [[] for _ in axis.starts]
        for minute in self._minutes:
            self._places[(minute.start - first) // width].append(minute)

    def by_queue(self) -> dict[str, ColumnSums]:
        """Return the columns of each queue of which anything was recorded."""
        parted: dict[str, list[Minute]] = {}
        for minute in self._minutes:
            parted.setdefault(minute.queue, []).append(minute)
        return {queue: ColumnSums(minutes, self.axis) for queue, minutes in parted.items()}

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


class Series(NamedTuple):
    """One quantity by column."""

    #: Its class in the style sheet: a colour that means something.
    kind: str
    name: str
    #: None: unknown.
    values: Sequence[float | None]

    @property
    def is_there(self) -> bool:
        """Whether it has a visible value."""
        return any(self.values)


class Chart(NamedTuple):
    """A drawn chart and its labels."""

    svg: Markup
    #: The value at the top of the box.
    top: float
    #: Five times along the axis, the oldest first.
    times: list[str]
    series: Sequence[Series]
    #: The width of a column in words.
    unit: str


class Mark(NamedTuple):
    """The line at which a release first ran."""

    name: str
    at: int
    #: In percent of the chart's width.
    left: float
    #: Empty if the next mark leaves no room.
    label: str

    @property
    def is_label_before(self) -> bool:
        """Whether the label has room on the left of the line. Otherwise it shares the room of the next label."""
        return self.left > _LABEL_ROOM * 100


def marks(releases: Iterable[Release], start: int, end: int) -> list[Mark]:
    """Return the marks of the releases in a chart from `start` to `end`. Latest first."""
    found: list[Mark] = []
    labelled = math.inf
    for at, name in sorted(((release.at, release.name) for release in releases), reverse=True):
        if start <= at < end:
            share, label = (at - start) / (end - start), ""
            if labelled - share >= _LABEL_ROOM * (1 if share > _LABEL_ROOM else 2):
                labelled, label = share, name if len(name) <= _LABEL_LENGTH else name[: _LABEL_LENGTH - 1] + "…"
            found.append(Mark(name, at, round(share * 100, 2), label))
    return found


def bars(
    axis: Axis, series: Sequence[Series], *, summary: str, say: Sequence[str], is_duration: bool = False
) -> Chart:
    """Draw bars on top of each other, one stack per column.

    Args:
        axis: the columns.
        series: from the bottom up.
        summary: the description for screen readers.
        say: the description of each column.
        is_duration: the values are ms.
    """
    sums = [sum(one.values[place] or 0 for one in series) for place in range(len(axis.starts))]
    top = (_nice_duration if is_duration else nice)(max(sums, default=0))
    parts = []
    for place in range(len(axis.starts)):
        bottom = float(_HEIGHT)
        for one in series:
            value = one.values[place] or 0
            if value <= 0:
                continue
            height = max(value / top * _HEIGHT, _LEAST)
            bottom -= height
            parts.append(
                f'<rect class="{one.kind}" x="{place * _STEP + _GAP / 2:g}" y="{bottom:.2f}" '
                f'width="{_STEP - _GAP}" height="{height:.2f}"/>'
            )
    return Chart(_frame(parts, axis.starts, summary, say), top, _times(axis), series, axis.unit)


def lines(
    axis: Axis, series: Sequence[Series], *, summary: str, say: Sequence[str], is_duration: bool = False
) -> Chart:
    """Draw a line per series with the area below the first one. Unknown values leave a gap."""
    known = [value for one in series for value in one.values if value is not None]
    top = (_nice_duration if is_duration else nice)(max(known, default=0))
    parts = []
    for place, one in enumerate(series):
        for stretch in _stretches(one.values):
            points = [((at + 0.5) * _STEP, _HEIGHT - value / top * (_HEIGHT - 1)) for at, value in stretch]
            if len(points) == 1:  # a lone minute: as wide as a minute is
                (x, y) = points[0]
                points = [(x - _STEP / 2, y), (x + _STEP / 2, y)]
            drawn = " ".join(f"{x:g},{y:.2f}" for x, y in points)
            if place == 0:
                area = f"{points[0][0]:g},{_HEIGHT} {drawn} {points[-1][0]:g},{_HEIGHT}"
                parts.append(f'<polygon class="{one.kind} area" points="{area}"/>')
            parts.append(f'<polyline class="{one.kind} line" points="{drawn}"/>')
    return Chart(_frame(parts, axis.starts, summary, say), top, _times(axis), series, axis.unit)


def spark(values: Sequence[float | None], kind: str, *, summary: str, marks: Sequence[Mark] = ()) -> Markup:
    """Draw a small line without axes, for a row of a table."""
    top = max((value for value in values if value is not None), default=0) or 1
    parts = [f'<line class="release" x1="{mark.left}%" x2="{mark.left}%" y2="{_HEIGHT}"/>' for mark in marks]
    for stretch in _stretches(values):
        points = [((at + 0.5) * _STEP, _HEIGHT - 4 - value / top * (_HEIGHT - 8)) for at, value in stretch]
        if len(points) == 1:
            (x, y) = points[0]
            points = [(x - _STEP / 2, y), (x + _STEP / 2, y)]
        drawn = " ".join(f"{x:g},{y:.1f}" for x, y in points)
        area = f"{points[0][0]:g},{_HEIGHT} {drawn} {points[-1][0]:g},{_HEIGHT}"
        parts.append(
            f'<polygon class="{kind} area" points="{area}"/><polyline class="{kind} line" points="{drawn}"/>'
        )
    return Markup(
        '<svg class="spark" viewBox="0 0 {} {}" preserveAspectRatio="none" role="img" aria-label="{}">{}</svg>'
    ).format(len(values) * _STEP, _HEIGHT, summary, Markup("".join(parts)))  # noqa: S704 -- numbers


def nice(value: float) -> float:
    """Return the next of 1, 2, 5, 10, 20, 50, … that `value` fits below."""
    if value <= 1:
        return 1.0
    magnitude = 10.0 ** math.floor(math.log10(value))
    return next(step * magnitude for step in (1, 2, 5, 10) if value <= step * magnitude)


def _nice_duration(ms: float) -> float:
    unit = next((unit for unit in (DAY, HOUR, MINUTE) if ms > unit), 1)
    return nice(ms / unit) * unit


def _stretches(values: Sequence[float | None]) -> list[list[tuple[int, float]]]:
    """Split the values at the gaps, and keep their positions."""
    found: list[list[tuple[int, float]]] = [[]]
    for place, value in enumerate(values):
        if value is None:
            found.append([])
        else:
            found[-1].append((place, value))
    return [stretch for stretch in found if stretch]


def _frame(parts: Sequence[str], starts: Sequence[int], summary: str, say: Sequence[str]) -> Markup:
    width = len(starts) * _STEP
    grid = "".join(f'<line class="grid" x1="0" x2="{width}" y1="{y}" y2="{y}"/>' for y in (0, 50, 100))
    columns = Markup("").join(
        Markup('<rect class="column" x="{}" y="0" width="{}" height="{}"><title>{}  {}</title></rect>').format(
            place * _STEP, _STEP, _HEIGHT, wording.minute(start), text
        )
        for place, (start, text) in enumerate(zip(starts, say, strict=True))
    )
    drawn = Markup(grid + "".join(parts))  # noqa: S704 -- numbers
    return Markup('<svg viewBox="0 0 {} {}" preserveAspectRatio="none" role="img" aria-label="{}">{}{}</svg>').format(
        width, _HEIGHT, summary, drawn, columns
    )


def _times(axis: Axis) -> list[str]:
    start, length = axis.starts.start, axis.end - axis.starts.start
    form = "%H:%M" if length < 2 * DAY else "%a %H:%M" if length < 4 * DAY else "%d %b"
    times = [local(start + length * quarter // 4).strftime(form) for quarter in range(5)]
    return [*times[:-1], "now"] if axis.is_live else times
