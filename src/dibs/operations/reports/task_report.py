"""Builds the result of `app.control.tasks` from the ledger's sums."""

from collections.abc import Mapping

from msgspec.structs import replace

from dibs.ledger import periods
from dibs.ledger.ledger import Ledger
from dibs.ledger.releases import Release, release_at
from dibs.ledger.statistics import MINUTE
from dibs.ledger.task_sums import TaskReport, TaskStats, TaskSums
from dibs.model.message import now_ms
from dibs.operations.search import Moment, select_range

#: The ms after which a live worker has stored a run's sums.
_STORED_AFTER = 15_000
#: A smaller fraction of missing runs is not reported. A run can end in one minute and be recorded in the next.
_TOLERANCE = 0.01


def report_tasks(ledger: Ledger | None, since: Moment | None, until: Moment | None) -> TaskReport:
    """Return the report for a range. See `Control.tasks`. `ledger` is None without a database."""
    start, end = select_range(since, until, periods.HOUR / 1000)
    now = now_ms()
    window = periods.window(start, end, now)
    earlier = window.before(now)
    report = TaskReport(
        start=window.start, end=window.end, before=None if earlier is None else earlier.start, tasks=[], releases=[]
    )
    if ledger is None:
        return report
    sums = _read(ledger, window)
    before = {} if earlier is None else _describe(_read(ledger, earlier))
    # The window's last minute may have only begun, and the earlier window may have been rounded further.
    scale = 0.0 if earlier is None else (earlier.end - earlier.start) / max(min(window.end, now) - window.start, 1)
    described = _describe({task: TaskSums() for task in before} | sums)
    tasks = [_compare(stats, before.get(task), scale) for task, stats in described.items()]
    return replace(
        report,
        tasks=sorted(tasks, key=lambda stats: (-stats.ran, -stats.runs, stats.task)),
        releases=_releases_in(window, ledger.releases()),
        missing=_count_missing(ledger, window, sum(each.runs for each in sums.values()), now),
    )


def _read(ledger: Ledger, window: periods.Window) -> dict[str, TaskSums]:
    return ledger.task_sums(window).get(window.start, {})


def _describe(tasks: Mapping[str, TaskSums]) -> dict[str, TaskStats]:
    total = sum(sums.ran for sums in tasks.values()) or 1
    return {
        task: TaskStats(
            task=task,
            runs=sums.runs,
            failed=sums.failed,
            ran=sums.ran / 1000,
            share=sums.ran / total,
            median=_seconds(sums.percentile(50)),
            p95=_seconds(sums.percentile(95)),
        )
        for task, sums in tasks.items()
    }


def _seconds(ms: int | None) -> float | None:
    return None if ms is None else ms / 1000


def _compare(stats: TaskStats, before: TaskStats | None, scale: float) -> TaskStats:
    change = stats.ran * scale / before.ran - 1 if before is not None and before.ran else None
    return replace(stats, before=before, change=change)


def _releases_in(window: periods.Window, releases: list[Release]) -> list[Release]:
    first = release_at(releases, window.start - 1)
    return [release for release in releases if release is first or window.start <= release.at < window.end]


def _count_missing(ledger: Ledger, window: periods.Window, counted: int, now: int) -> int:
    """Return a lower bound of the runs that only the statistics of queues have."""
    stored = window._replace(end=min(window.end, periods.floor(now - _STORED_AFTER, MINUTE)))
    missing = sum(column.runs for column in ledger.queue_sums(stored, periods.DAY)) - counted
    return missing if missing > counted * _TOLERANCE else 0
