"""What a broker says of itself at one moment, and how fast things go between two such moments. Values only."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from dibs.app import Dibs
from dibs.brokers.contract import QueueInfo
from dibs.client.status import gather_app_status
from dibs.client.tag_hints import explain_no_match
from dibs.ledger.job_info import JobInfo, Page
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import MINUTE, Failure, Minute
from dibs.model.raised import gist
from dibs.tools.top.cells import one_line

#: The most failures, and the most results of a search.
_ROWS = 50
#: Speed is told over so many ms: workers speak once a second, so two looks alone would make it flicker.
_WINDOW = 6_000
#: The ledger's minutes are asked for so many ms back; between looks that are farther apart than that, less a minute,
#: no rates of queues are told.
_BACK = 300_000


class Failed(msgspec.Struct, frozen=True, kw_only=True):
    """A job that failed last time: what is shown of it, without an error of a megabyte."""

    id: str
    task: str | None
    queue: str
    attempt: int
    at: int
    #: See `Failure.outcome`.
    outcome: str
    #: What it comes down to, on one line.
    gist: str


class FoundJob(msgspec.Struct, frozen=True):
    """A result of a search by tag."""

    #: Without its error, which can be large.
    job: JobInfo
    #: The error on one line, or "".
    gist: str


class TopSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """One look at everything. Times are ms since 1970."""

    at: int
    queues: Sequence[QueueInfo] = ()
    workers: Sequence[WorkerInfo] = ()
    #: The latest one first.
    failures: Sequence[Failed] = ()
    #: The search, its results, and whether more jobs may match.
    tags: Mapping[str, str] = {}
    found: Sequence[FoundJob] = ()
    has_more: bool = False
    #: What was done of late, by minute and queue.
    minutes: Sequence[Minute] = ()
    #: Else nothing is known of workers and failures.
    has_ledger: bool = True
    #: Else nobody can tell who is at work, though there is a ledger.
    has_workers: bool = True
    #: What could not be asked, and why; or a hint for a search that found nothing.
    note: str = ""


class Pace(msgspec.Struct, frozen=True):
    """Outcomes per second."""

    done: float
    failed: float


class Rates(msgspec.Struct, frozen=True):
    """How fast things go. What can't be told yet is left out."""

    #: By worker.
    workers: dict[str, Pace] = {}
    #: How many jobs are done per second, by queue.
    queues: dict[str, float] = {}
    #: How many more jobs are ready than before, per second, by queue.
    changes: dict[str, float] = {}

    @property
    def total(self) -> Pace | None:
        """All workers together."""
        if not self.workers:
            return None
        return Pace(sum(p.done for p in self.workers.values()), sum(p.failed for p in self.workers.values()))


def look(app: Dibs, tags: Mapping[str, str], now: Callable[[], int]) -> TopSnapshot:
    """Query everything that is shown, including the jobs with these tags."""
    broker, page = app.broker, Page([], None)
    failures: Sequence[Failed] = ()
    minutes: Sequence[Minute] = ()

    def read_ledger() -> None:
        nonlocal page, failures, minutes
        if tags:
            page = app.jobs(tags=tags, limit=_ROWS, timeout=0)
        failures = [_failed(failure) for failure in broker.ledger.failures(limit=_ROWS)]
        minutes = broker.ledger.minutes(now() - _BACK)

    status = gather_app_status(app, read_ledger=read_ledger)
    note = status.no_workers or ""
    if status.no_ledger is not None:
        note = f"Workers and failures are unavailable: {status.no_ledger}"
    if tags and not page.jobs and not note:
        note = explain_no_match(tags, app.jobs)
    if not (status.queues or app.queue_names) and not broker.capabilities.lists_queues and not note:
        note = "This broker can't list its queues, and none has been used yet. Name the app with --app."
    return TopSnapshot(
        at=now(),
        queues=[msgspec.structs.replace(queue, running=status.running(queue)) for queue in status.queues],
        workers=status.workers,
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


def _failed(failure: Failure) -> Failed:
    return Failed(
        id=failure.id,
        task=failure.task,
        queue=failure.queue,
        attempt=failure.attempt,
        at=failure.at,
        outcome=failure.outcome,
        gist=_gist(failure),
    )


def _gist(failure: Failure) -> str:
    """Return what a failure comes down to: what was raised, or its last line; and the reason, if it says more."""
    if failure.outcome == "lost":
        return f"its worker died: {one_line(failure.worker or 'unknown')}"
    if not failure.error:
        return one_line(failure.reason or "failed") + ", private" * failure.is_private
    said = gist(failure.error)
    return one_line(said if failure.reason in {None, "failed"} else f"{failure.reason}: {said}")


def recent(looks: Iterable[TopSnapshot]) -> list[TopSnapshot]:
    """Return the looks that speed is told from: those of the last seconds, and two at least."""
    kept = list(looks)
    while len(kept) > 2 and kept[-1].at - kept[1].at >= _WINDOW:
        del kept[0]
    return kept


def rates(looks: Sequence[TopSnapshot]) -> Rates:
    """Return how fast things went from the first of these looks to the last one."""
    if len(looks) < 2 or looks[-1].at <= looks[0].at:
        return Rates()
    last = looks[-1]
    seconds = (last.at - looks[0].at) / 1000
    ready = {info.name: info.ready for info in looks[0].queues}
    paces = {
        worker.worker: pace
        for worker in last.workers
        if (pace := _pace(worker, [then for old in looks[:-1] for then in old.workers])) is not None
    }
    changes = {info.name: (info.ready - ready[info.name]) / seconds for info in last.queues if info.name in ready}
    return Rates(paces, {name: count / seconds for name, count in _done(looks[0], last).items()}, changes)


def _done(first: TopSnapshot, last: TopSnapshot) -> dict[str, int]:
    """Return how many jobs were done from one look to the other, by queue, where that can be told."""
    if last.at - first.at > _BACK - MINUTE or not last.has_ledger:
        return {}
    before = {(minute.queue, minute.start): minute.done for minute in first.minutes}
    done = {info.name: 0 for info in last.queues}
    for minute in last.minutes:
        if minute.start > first.at - 2 * MINUTE and minute.queue in done:
            done[minute.queue] += max(0, minute.done - before.get((minute.queue, minute.start), 0))
    return done


def _pace(worker: WorkerInfo, before: Iterable[WorkerInfo]) -> Pace | None:
    """Return how fast a worker is, by its own clock: what it said is up to a second old when it is read."""
    mine = [then for then in before if then.worker == worker.worker and then.started == worker.started]
    if not mine:
        return None
    seconds = (worker.at - mine[0].at) / 1000
    if seconds <= 0:
        return Pace(0.0, 0.0)
    done, failed = (_ended(worker, kinds) - _ended(mine[0], kinds) for kinds in (("done",), ("retry", "dead")))
    return Pace(done / seconds, failed / seconds)


def _ended(worker: WorkerInfo, kinds: Iterable[str]) -> int:
    return sum(worker.ended.get(kind, 0) for kind in kinds)
