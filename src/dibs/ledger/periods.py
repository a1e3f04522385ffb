"""The periods for which sums are kept: minutes for two days, and hours and UTC days for thirty. Times are ms.

    for span, start in rows_of(at, now): ...  # a writer adds an event to each of these rows
    for span, start, end in window(since, until, now).parts(): ...  # a reader adds up these rows
    for span in SPANS: ...  # a pruner deletes the rows that start before `oldest(span, now)`

Hours and days repeat what the minutes hold, so that a long range reads few rows.
"""

from typing import NamedTuple

from dibs.ledger.statistics import MINUTE

HOUR = 60 * MINUTE
DAY = 24 * HOUR
#: The lengths of the periods, shortest first.
SPANS = (MINUTE, HOUR, DAY)
#: The widths that a chart's columns can have.
_STEPS = (*(count * MINUTE for count in (1, 2, 5, 10, 15, 30)), *(count * HOUR for count in (1, 2, 3, 6, 12, 24)))


class Part(NamedTuple):
    """The rows of one span that start at `start` or later, and before `end`."""

    span: int
    start: int
    end: int


class Window(NamedTuple):
    """A range that the stored periods cover exactly. `end` is exclusive. `window` makes one."""

    start: int
    end: int

    def parts(self, step: int = DAY) -> list[Part]:
        """Return the fewest rows that cover the window once, in order. No row is longer than `step`."""
        return _cover(self.start, self.end, [span for span in SPANS if span <= step])

    def step(self, now: int, columns: int = 120) -> int:
        """Return the narrowest width of a chart's columns for which the window needs about `columns` at most."""
        least = max(_precision(self.start, now), (self.end - self.start) // (columns + 1) + 1)
        return next((step for step in _STEPS if step >= least), DAY)

    def starts(self, step: int) -> range:
        """Return the start of each column. They are multiples of `step`, so the outer columns may be partial."""
        return range(floor(self.start, step), self.end, step)

    def before(self, now: int) -> Window | None:
        """Return the window of the same length that ends where this one starts. None if its sums are not kept."""
        start = 2 * self.start - self.end
        return window(start, self.start, now) if oldest(HOUR, now) <= start < self.start else None


def window(since: int, until: int | None, now: int) -> Window:
    """Round a range outwards to the stored periods, and clip it to the time that they cover. It may become empty."""
    first, last = oldest(HOUR, now), floor(now, MINUTE) + MINUTE
    start = min(max(since, first), last)
    end = last if until is None else min(max(until, start), last)
    return Window(floor(start, _precision(start, now)), _ceiling(end, _precision(end, now)))


def rows_of(at: int, now: int) -> list[tuple[int, int]]:
    """Return the span and the start of each period that contains `at` and is still kept."""
    return [(span, floor(at, span)) for span in SPANS if at >= oldest(span, now)]


def oldest(span: int, now: int) -> int:
    """Return the start of the oldest period of this span that is kept."""
    return floor(now - 2 * DAY, HOUR) if span == MINUTE else floor(now - 30 * DAY, DAY)


def floor(at: int, span: int) -> int:
    """Return the start of the period that contains `at`."""
    return at - at % span


def _ceiling(at: int, span: int) -> int:
    return at + -at % span


def _precision(at: int, now: int) -> int:
    return MINUTE if at >= oldest(MINUTE, now) else HOUR


def _cover(start: int, end: int, spans: list[int]) -> list[Part]:
    if start >= end:
        return []
    *shorter, span = spans
    if not shorter:
        return [Part(span, start, end)]
    first, last = _ceiling(start, span), floor(end, span)
    if first >= last:
        return _cover(start, end, shorter)
    return [*_cover(start, first, shorter), Part(span, first, last), *_cover(last, end, shorter)]
