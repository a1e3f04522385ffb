"""Counts the outcomes of a worker's jobs, with their run times and waiting times.

One thread adds batches, and any thread may read. Its memory is bounded by the app's names: other programs may send
any task, so all unknown tasks are counted as one.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from operator import sub

from dibs.brokers.batches import DoneGroup, parts_of
from dibs.metrics.exposition import Family, Sample
from dibs.model.checkpoints import has_run_before
from dibs.model.message import Delivery
from dibs.outcome import Cancelled, Dead, Done, FannedOut, Outcome, RetryIn

#: The outcomes that are counted, by the name that the label has.
_NAMES: dict[type[Outcome], str] = {
    Done: "done",
    RetryIn: "retry",
    Dead: "dead",
    Cancelled: "cancelled",
    FannedOut: "fan-out",
}
#: The `task` of raw messages, and of jobs whose task the app does not have. No function has these names.
RAW, UNKNOWN = "(plain)", "(unknown)"
#: Buckets end at powers of two milliseconds, 1 ms to 2^22 ms (70 minutes): a number's place is its length in bits.
_BUCKETS = 23
_MOST = 1 << (_BUCKETS - 1)


class Spread:
    """A histogram of durations."""

    __slots__ = ("counts", "total")

    def __init__(self) -> None:
        #: By the number of bits of the duration in ms; the last one has all that are longer.
        self.counts = [0] * (_BUCKETS + 1)
        #: In ms.
        self.total = 0

    def add(self, duration: int, times: int = 1) -> None:
        """Count one duration in ms. A negative one counts as 0, because the clocks of hosts may differ."""
        if duration > 0:
            self.counts[duration.bit_length() if duration < _MOST else _BUCKETS] += times
            self.total += duration * times
        else:
            self.counts[0] += times

    def samples(self, labels: dict[str, str]) -> list[Sample]:
        """Return the histogram's samples, in seconds."""
        samples, below = [], 0
        for bits, count in enumerate(self.counts[:-1]):
            below += count
            samples.append(Sample({**labels, "le": repr((1 << bits) / 1000)}, below, "_bucket"))
        below += self.counts[-1]
        samples.append(Sample({**labels, "le": "+Inf"}, below, "_bucket"))
        return [*samples, Sample(labels, self.total / 1000, "_sum"), Sample(labels, below, "_count")]


class _Series:
    """The jobs of one task in one queue that ended in one way."""

    __slots__ = ("count", "duration", "ready_since", "wait")

    def __init__(self, duration: Spread, wait: Spread) -> None:
        self.count = 0
        self.duration = duration
        self.wait = wait
        #: When the last counted job became ready, in ms since 1970; 0 if unknown.
        self.ready_since = 0


class OutcomeCounters:
    """Counts outcomes."""

    def __init__(self, tasks: Collection[str]) -> None:
        self._tasks = frozenset(tasks)
        self._series: dict[tuple[str, str | None, type[Outcome]], _Series] = {}
        self._spreads: dict[tuple[str, str], tuple[Spread, Spread]] = {}

    def count(self, outcomes: Iterable[tuple[Delivery, Outcome]]) -> None:
        """Count a batch. Releases and requeues without a run do not count, and of a snooze only the run does."""
        for part in parts_of(outcomes if isinstance(outcomes, Sequence) else list(outcomes)):
            if type(part) is DoneGroup:
                self._count_group(part)
            else:
                self._count_each(part)

    def _count_group(self, done: DoneGroup) -> None:
        queue = done.jobs.columns.common.queue
        for task, (since, starts, ends) in done.by_task().items():
            found = self._new(queue, task, Done)
            found.count += len(starts)
            found.ready_since = since[-1]
            for spread, durations in (found.duration, map(sub, ends, starts)), (found.wait, map(sub, starts, since)):
                for duration, times in Counter(durations).items():
                    spread.add(duration, times)

    def _count_each(self, outcomes: Iterable[tuple[Delivery, Outcome]]) -> None:
        series = self._series
        for delivery, outcome in outcomes:
            kind = type(outcome)
            is_counted = True
            if type(outcome) is RetryIn:
                if outcome.run is None:
                    continue
                is_counted = not outcome.is_snooze
            message = delivery.message
            found = series.get((message.queue, message.task, kind))
            if found is None:
                if kind not in _NAMES:
                    continue
                found = self._new(message.queue, message.task, kind)
            run = outcome.run  # type: ignore[union-attr]  # `Released`, which has none, is not in `_NAMES`
            found.count += is_counted
            if run is None:
                continue
            started = run.started
            found.duration.add(run.ended - started)
            if message.attempt != 1 or message.crashes or message.enqueued is None:
                continue
            if not (message.headers and has_run_before(message.headers, started)):
                found.ready_since = since = message.due or message.enqueued
                found.wait.add(started - since)
            elif message.due:
                found.ready_since = message.due

    def _new(self, queue: str, task: str | None, kind: type[Outcome]) -> _Series:
        """Return a series that is kept under its own name, or the one of all unknown tasks."""
        label = _label(task) if task is None or task in self._tasks else UNKNOWN
        key = queue, task if label != UNKNOWN else UNKNOWN, kind
        if (found := self._series.get(key)) is None:
            duration, wait = self._spreads.setdefault((queue, label), (Spread(), Spread()))
            found = self._series[key] = _Series(duration, wait)
        return found

    def last_ready_since(self) -> dict[str, int]:
        """Return when the latest finished job of each queue became ready. The jobs behind it became ready later."""
        times = sorted((one.ready_since, queue) for (queue, _, _), one in list(self._series.items()))
        return {queue: since for since, queue in times if since}

    def families(self) -> list[Family]:
        """Return the counts as metrics."""
        series = list(self._series.items())
        spreads = [({"queue": queue, "task": task}, both) for (queue, task), both in list(self._spreads.items())]
        return [
            Family(
                "dibs_jobs_total",
                "counter",
                "Finished runs by outcome, including jobs that died or were cancelled without a run.",
                [
                    Sample({"queue": queue, "task": _label(task), "outcome": _NAMES[kind]}, one.count)
                    for (queue, task, kind), one in series
                    if one.count
                ],
            ),
            Family(
                "dibs_job_duration_seconds",
                "histogram",
                "Duration of runs.",
                [sample for labels, (duration, _) in spreads for sample in duration.samples(labels)],
            ),
            Family(
                "dibs_job_wait_seconds",
                "histogram",
                "Time from a job's enqueue or due time to the start of its first run.",
                [sample for labels, (_, wait) in spreads for sample in wait.samples(labels)],
            ),
        ]


def _label(task: str | None) -> str:
    return RAW if task is None else task
