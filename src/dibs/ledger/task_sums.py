"""The sums of each task's runs, in ms. Sums of several periods can be added up, including their histograms."""

import datetime as dt
import math

import msgspec

from dibs.ledger.releases import Release
from dibs.model.message import to_datetime
from dibs.model.values import Value

#: Stands for the jobs without a task's name, and for the tasks that exceed the limit of a period.
OTHER = "(other)"
#: The leading bits of a duration that name its bucket. A bucket's middle is then within 1/16 of its durations.
_BITS = 4


class TaskStats(msgspec.Struct, Value, frozen=True, kw_only=True):
    """The runs of one task in a range of time. Durations are seconds."""

    task: str
    #: The runs that ended in the range.
    runs: int
    #: Those among them that ended in a retry or a dead letter.
    failed: int
    #: The run time within the range.
    ran: float
    #: `ran` as a fraction of all tasks' run time.
    share: float
    #: The median of the runs' durations, within 7 %. None without a run.
    median: float | None
    #: Their 95th percentile.
    p95: float | None
    #: The same for the period before. None if the task did not run then.
    before: TaskStats | None = None
    #: The change of `ran` against the period before: 0.5 is 50 % more. None if `before` has no run time.
    change: float | None = None


class TaskReport(msgspec.Struct, Value, frozen=True, kw_only=True):
    """The result of `app.control.tasks`. Integer times are ms since 1970."""

    #: The range, rounded outwards to the stored periods. `end` is exclusive.
    start: int
    end: int
    #: The start of the period before, which ends at `start`. None if no sums are kept for it.
    before: int | None
    #: Sorted by run time, largest first. A task that ran only in the period before has no runs.
    tasks: list[TaskStats]
    #: The release at the start of the range, if it is known, and each change within the range.
    releases: list[Release]
    #: The runs in the range that `tasks` lacks, because their worker was killed.
    missing: int = 0

    @property
    def start_at(self) -> dt.datetime:
        """`start` as an aware datetime."""
        return to_datetime(self.start)

    @property
    def end_at(self) -> dt.datetime:
        """`end` as an aware datetime."""
        return to_datetime(self.end)

    @property
    def before_at(self) -> dt.datetime | None:
        """`before` as an aware datetime."""
        return to_datetime(self.before)


class TaskSums(msgspec.Struct, array_like=True, gc=False):
    """The counters of one task in one period. They are stored as an array, so new fields must come last."""

    #: The run time within the period.
    ran: int = 0
    #: The other fields describe the runs that ended in the period.
    runs: int = 0
    failed: int = 0
    shortest: int = 0
    longest: int = 0
    #: The number of runs by the least duration of their bucket.
    buckets: dict[int, int] = {}

    def count(self, duration: int, runs: int = 1) -> None:
        """Count runs of this duration. The caller adds their time to `ran`."""
        self.shortest = min(self.shortest, duration) if self.runs else duration
        self.longest = max(self.longest, duration)
        self.runs += runs
        bucket = duration - duration % _width(duration)
        self.buckets[bucket] = self.buckets.get(bucket, 0) + runs

    def add(self, other: TaskSums) -> None:
        """Add the counters of another period or worker."""
        self.ran += other.ran
        if not other.runs:
            return
        if other.shortest < self.shortest or not self.runs:
            self.shortest = other.shortest
        if other.longest > self.longest:  # noqa: PLR1730 -- max() is a call
            self.longest = other.longest
        self.runs += other.runs
        self.failed += other.failed
        buckets = self.buckets
        for bucket, runs in other.buckets.items():
            buckets[bucket] = buckets.get(bucket, 0) + runs

    def percentile(self, percent: int) -> int | None:
        """Return the duration that this percentage of the runs did not exceed. None without a run."""
        left = math.ceil(self.runs * percent / 100)
        for bucket in sorted(self.buckets):
            left -= self.buckets[bucket]
            if left <= 0:
                return min(max(bucket + _width(bucket) // 2, self.shortest), self.longest)
        return None


#: The sums of each task, by the start of a minute or of a chart's column.
SumsByStart = dict[int, dict[str, TaskSums]]


def add_sums(totals: dict[str, TaskSums], more: dict[str, TaskSums]) -> None:
    """Add the sums of each task in `more` to `totals`, which shares no value with `more` afterwards."""
    for task, sums in more.items():
        if (total := totals.get(task)) is None:
            total = totals[task] = TaskSums()
        total.add(sums)


def _width(duration: int) -> int:
    return 1 << max(duration.bit_length() - _BITS, 0)
