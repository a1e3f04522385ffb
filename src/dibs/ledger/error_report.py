"""The result of `app.control.errors`: groups of errors in a range of time. Times are ms since 1970."""

import datetime as dt

import msgspec

from dibs.model.message import to_datetime
from dibs.model.values import Value

#: A group began with a release if it was first seen at most this many ms after it.
_WITH_RELEASE = 10 * 60_000


class ErrorGroup(msgspec.Struct, Value, frozen=True, kw_only=True):
    """The failures of one task with the same exception class at the same line of the application.

    Failures without a traceback, and those of private jobs, are grouped by task and reason. Integer times are ms
    since 1970.
    """

    #: The value for the filter `error=`. It is the same on every machine and broker.
    id: str
    #: None for raw messages.
    task: str | None
    #: As in `DeadJob.reason`. A run that is retried has "failed" or "crashed".
    reason: str
    #: The exception's class, without its module.
    exception: str | None = None
    #: The innermost frame of the application's code: its file.
    file: str | None = None
    #: That frame's function.
    function: str | None = None
    #: The text of that frame's line.
    line: str | None = None
    #: The start of the error of a recent example. None for a private job.
    message: str | None = None
    #: The id of that example's job.
    job: str
    #: The jobs that died in the range.
    dead: int = 0
    #: The failed runs in the range that were retried.
    retried: int = 0
    #: The sum of both for equal parts of the range, oldest first. See `ErrorReport.step`.
    counts: list[int] = []
    #: The dead letters that exist now, of any time.
    letters: int = 0
    #: The first failure in the range.
    first: int
    #: The last failure in the range.
    last: int
    #: The first known failure, which may be before the range.
    began: int
    #: The newest `DIBS_RELEASE` at that time.
    release: str | None = None
    #: When a worker first reported that release.
    released: int | None = None

    @property
    def first_at(self) -> dt.datetime:
        """`first` as an aware datetime."""
        return to_datetime(self.first)

    @property
    def last_at(self) -> dt.datetime:
        """`last` as an aware datetime."""
        return to_datetime(self.last)

    @property
    def began_at(self) -> dt.datetime:
        """`began` as an aware datetime."""
        return to_datetime(self.began)

    @property
    def released_at(self) -> dt.datetime | None:
        """`released` as an aware datetime."""
        return to_datetime(self.released)

    @property
    def began_with_release(self) -> bool:
        """Whether the first failure came within ten minutes after `release`."""
        return self.released is not None and self.began - self.released <= _WITH_RELEASE


class ErrorReport(msgspec.Struct, Value, frozen=True, kw_only=True):
    """The result of `app.control.errors`. Integer times are ms since 1970."""

    #: The group with the most failures comes first.
    groups: list[ErrorGroup]
    #: The range that was read: the requested one, widened to whole minutes or hours.
    start: int
    end: int
    #: The seconds that each number of `ErrorGroup.counts` covers.
    step: float
    #: The number of groups beyond the limit.
    left_out: int = 0
    #: The failures that were counted without a group, because there were too many groups.
    ungrouped: int = 0
    #: The dead letters whose groups have no failure in the range.
    other_letters: int = 0

    @property
    def start_at(self) -> dt.datetime:
        """`start` as an aware datetime."""
        return to_datetime(self.start)

    @property
    def end_at(self) -> dt.datetime:
        """`end` as an aware datetime."""
        return to_datetime(self.end)
