"""The data of `dibs top`: the status snapshot with failures and search results, and rates between snapshots."""

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from dibs.app import Dibs
from dibs.brokers.contract import QueueInfo
from dibs.ledger.forecast import Forecast
from dibs.ledger.job_info import JobInfo, Page
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import MINUTE, Failure, Minute
from dibs.model.selection import Terms
from dibs.model.tracebacks import gist
from dibs.operations.reports.forecast import forecast_queues
from dibs.operations.reports.status import gather_app_status
from dibs.operations.search import search_jobs
from dibs.operations.tag_hints import explain_no_match
from dibs.tools.top.cells import one_line

#: The most failures, and the most results of a search.
_ROWS = 50
#: Rates are averaged over this many ms. Workers report once a second, so a rate from two snapshots would flicker.
_WINDOW = 6_000
#: The ledger's statistics are read for this many ms back. Queues get no rates if two snapshots are further apart
#: than this, less one minute.
_BACK = 300_000


class FailedJob(msgspec.Struct, frozen=True, kw_only=True):
    """A job whose last run failed. The full error is left out, because it can take a megabyte."""

    id: str
    task: str | None
    queue: str
    attempt: int
    at: int
    #: See `Failure.outcome`.
    outcome: str
    #: A one-line summary of the error.
    gist: str


class FoundJob(msgspec.Struct, frozen=True):
    """A result of a search by tag."""

    #: Without its error, which can be large.
    job: JobInfo
    #: The error on one line, or "".
    gist: str


class TopSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one poll. Times are ms since 1970."""

    at: int
    queues: Sequence[QueueInfo] = ()
    workers: Sequence[WorkerInfo] = ()
    #: By queue.
    forecasts: Mapping[str, Forecast] = {}
    #: Newest first.
    failures: Sequence[FailedJob] = ()
    #: The search, its results, and whether more jobs may match.
    tags: Terms = {}
    found: Sequence[FoundJob] = ()
    has_more: bool = False
    #: Recent statistics, by minute and queue.
    minutes: Sequence[Minute] = ()
    #: False: workers and failures are unknown.
    has_ledger: bool = True
    #: False: the workers are unknown, even if there is a ledger.
    has_workers: bool = True
    #: Which query failed and why, or a hint for a search that found nothing.
    note: str = ""


class Throughput(msgspec.Struct, frozen=True):
    """Outcomes per second."""

    done: float
    failed: float


class Rates(msgspec.Struct, frozen=True):
    """The current rates. A rate that is not known yet is left out."""

    #: By worker.
    workers: dict[str, Throughput] = {}
    #: Jobs done per second, by queue.
    queues: dict[str, float] = {}
    #: The growth of the ready count per second, by queue.
    changes: dict[str, float] = {}

    @property
    def total(self) -> Throughput | None:
        """The sum over all workers."""
        if not self.workers:
            return None
        return Throughput(sum(p.done for p in self.workers.values()), sum(p.failed for p in self.workers.values()))


def take_snapshot(app: Dibs, tags: Terms, now: Callable[[], int]) -> TopSnapshot:
    """Query everything that is shown, including the jobs with these tags."""
    broker, page = app.broker, Page([], None)
    failures: Sequence[FailedJob] = ()
    minutes: Sequence[Minute] = ()

    def read_ledger() -> None:
        nonlocal page, failures, minutes
        if tags:
            page = search_jobs(app, tags=tags, limit=_ROWS, timeout=0)
        failures = [_failed(failure) for failure in broker.ledger.failures(limit=_ROWS)]
        minutes = broker.ledger.minutes(now() - _BACK)

    status = gather_app_status(app, read_ledger=read_ledger)
    note = status.no_workers or ""
    if status.no_ledger is not None:
        note = f"Workers and failures are unavailable: {status.no_ledger}"
    if tags and not page.jobs and not note:
        note = explain_no_match(tags, app.jobs)
    if not (status.queues or app.declared()) and not broker.capabilities.lists_queues and not note:
        note = "This broker can't list its queues, and none has been used yet. Name the app with --app."
    running = status.running_in_slots()
    return TopSnapshot(
        at=now(),
        queues=[msgspec.structs.replace(queue, running=running[queue.name]) for queue in status.queues],
        workers=status.workers,
        forecasts=forecast_queues(broker, status),
        failures=failures,
        tags=tags,
        found=[_found(job) for job in page.jobs],
        has_more=page.next is not None,
        minutes=minutes,
        has_ledger=status.no_ledger is None,
        has_workers=status.no_workers is None,
        note=note,
    )


def _found(job: JobInfo) -> FoundJob:
    error = gist(job.error) if job.error and job.status != "done" else job.reason or ""
    return FoundJob(msgspec.structs.replace(job, error=None), one_line(error))


def _failed(failure: Failure) -> FailedJob:
    return FailedJob(
        id=failure.id,
        task=failure.task,
        queue=failure.queue,
        attempt=failure.attempt,
        at=failure.at,
        outcome=failure.outcome,
        gist=_gist(failure),
    )


def _gist(failure: Failure) -> str:
    """Summarize a failure by its exception or last line, and by its reason if that adds information."""
    if failure.outcome == "lost":
        return f"its worker died: {one_line(failure.worker or 'unknown')}"
    if not failure.error:
        return one_line(failure.reason or "failed") + ", private" * failure.is_private
    said = gist(failure.error)
    return one_line(said if failure.reason in {None, "failed"} else f"{failure.reason}: {said}")


def recent(snapshots: Iterable[TopSnapshot]) -> list[TopSnapshot]:
    """Return the snapshots from which rates are computed: those within `_WINDOW`, and at least two."""
    kept = list(snapshots)
    while len(kept) > 2 and kept[-1].at - kept[1].at >= _WINDOW:
        del kept[0]
    return kept


def rates(snapshots: Sequence[TopSnapshot]) -> Rates:
    """Return the rates between the first and the last of these snapshots."""
    if len(snapshots) < 2 or snapshots[-1].at <= snapshots[0].at:
        return Rates()
    last = snapshots[-1]
    seconds = (last.at - snapshots[0].at) / 1000
    ready = {info.name: info.ready for info in snapshots[0].queues}
    throughputs = {
        worker.worker: throughput
        for worker in last.workers
        if (throughput := _throughput(worker, [then for old in snapshots[:-1] for then in old.workers])) is not None
    }
    changes = {info.name: (info.ready - ready[info.name]) / seconds for info in last.queues if info.name in ready}
    return Rates(throughputs, {name: count / seconds for name, count in _done(snapshots[0], last).items()}, changes)


def _done(first: TopSnapshot, last: TopSnapshot) -> dict[str, int]:
    """Return the number of jobs done between two snapshots, by queue, if it is known."""
    if last.at - first.at > _BACK - MINUTE or not last.has_ledger:
        return {}
    before = {(minute.queue, minute.start): minute.done for minute in first.minutes}
    done = {info.name: 0 for info in last.queues}
    for minute in last.minutes:
        if minute.start > first.at - 2 * MINUTE and minute.queue in done:
            done[minute.queue] += max(0, minute.done - before.get((minute.queue, minute.start), 0))
    return done


def _throughput(worker: WorkerInfo, before: Iterable[WorkerInfo]) -> Throughput | None:
    """Return a worker's rates by its own clock, because its report is up to a second old when it is read."""
    mine = [then for then in before if then.worker == worker.worker and then.started == worker.started]
    if not mine:
        return None
    seconds = (worker.at - mine[0].at) / 1000
    if seconds <= 0:
        return Throughput(0.0, 0.0)
    done, failed = (_ended(worker, kinds) - _ended(mine[0], kinds) for kinds in (("done",), ("retry", "dead")))
    return Throughput(done / seconds, failed / seconds)


def _ended(worker: WorkerInfo, kinds: Iterable[str]) -> int:
    return sum(worker.ended.get(kind, 0) for kind in kinds)
