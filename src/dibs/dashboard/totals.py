"""The numbers of a list of jobs: one for each state, and the total. A slow count is reused for some seconds."""

from collections import Counter
from collections.abc import Hashable
from typing import NamedTuple

from msgspec.structs import replace

from dibs.dashboard.source import DataSource
from dibs.ledger.job_info import STATUSES, JobCounts, Page, Status
from dibs.operations.finding import count_by_status
from dibs.operations.search import JobFilters, select_jobs


class Total(NamedTuple):
    """The number of jobs in a list."""

    number: int
    #: Counting stopped early, so there may be more.
    is_cut: bool = False


def count_states(
    source: DataSource, key: Hashable, filters: JobFilters, whole: Page | None
) -> dict[Status | None, Total]:
    """Return the total of each state under the other filters, and under None their sum.

    Args:
        source: must have a ledger.
        key: equal for calls that may share a count.
        filters: of the list.
        whole: the page, if it has the whole list. Its jobs then replace a count that is older or cut.
    """
    selection = select_jobs(filters)
    counts = source.history(("states", key), lambda: count_by_status(source.ledger, source.names, selection))
    totals: dict[Status | None, Total] = {status: _total(counts, status) for status in STATUSES}
    if whole is not None:
        listed = Counter(job.status for job in whole.jobs)
        for status in selection.statuses or STATUSES:
            totals[status] = Total(listed[status])
    totals[None] = Total(sum(each.number for each in totals.values()), any(each.is_cut for each in totals.values()))
    return totals


def has_stalled(source: DataSource, key: Hashable, filters: JobFilters, whole: Page | None) -> bool:
    """Tell whether a list of dead jobs has a stalled one on any page. See `count_states` for the arguments."""
    if whole is not None:
        return any(job.reason == "dependency" for job in whole.jobs)
    stalled: JobFilters = {**filters, "reason": "dependency"}
    if source.history(("stalled", key), lambda: source.ledger.count(select_jobs(stalled))).numbers["dead"]:
        return True
    # The ledger counts only tags, but the list also matches arguments.
    return "tags" in filters and bool(source.search(("stalled search", key), stalled, limit=1, after=None).page.jobs)


def count_letters(source: DataSource, key: Hashable, filters: JobFilters, whole: Page | None) -> Total:
    """Return the total of `DataSource.letters`. See `count_states` for the arguments."""
    if whole is not None or source.status().no_ledger:
        return Total(len(whole.jobs) if whole else 0)
    selection = replace(select_jobs({**filters, "status": "dead"}), skips_stalled=not filters.get("reason"))
    return _total(source.history(("letters", key), lambda: source.ledger.count(selection)), "dead")


def _total(counts: JobCounts, status: Status) -> Total:
    return Total(counts.numbers[status], status in counts.cut)
