"""Counts the jobs that a `JobSearch` lists for each status: those with the tags, and those with the arguments."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from dibs.ledger.job_info import ENDED, STATUSES, UNFINISHED, JobCounts, JobSelection, Status
from dibs.ledger.ledger import Ledger
from dibs.model.headers import FLOW
from dibs.operations.argument_scan import ArgumentScan, Place
from dibs.operations.arguments import ArgumentNames
from dibs.operations.finding import TIMEOUT

_ALL = frozenset(STATUSES)
#: The most unfinished jobs whose arguments are counted exactly, which takes about a second.
_MOST_UNFINISHED = 50_000


def count_by_status(ledger: Ledger, names: ArgumentNames, selection: JobSelection) -> JobCounts:
    """Count the jobs of every status under the selection's other conditions.

    The selected statuses get a scan of their own, so that it reaches as far back as the scan of their list.
    """
    counts = ledger.count(replace(selection, statuses=None))
    if all(term.name == FLOW for term in selection.tags):
        return counts
    left = _ALL
    if (unfinished := _count_unfinished(ledger, names, selection)) is not None:
        counts, left = counts.plus(unfinished), ENDED
    selected = selection.statuses or _ALL
    for statuses in filter(None, (left & selected, left - selected)):
        counts = counts.plus(_count_by_argument(ledger, names, replace(selection, statuses=statuses)))
    return counts


def _count_unfinished(ledger: Ledger, names: ArgumentNames, selection: JobSelection) -> JobCounts | None:
    """Count from one snapshot, because a scan misses a job that fails meanwhile. None if there are too many."""
    candidates = replace(selection, tags=(), statuses=UNFINISHED)
    numbers, cut = ledger.count(candidates)
    if cut or numbers.total() > _MOST_UNFINISHED:
        return None
    jobs = ledger.unfinished(candidates).jobs
    scan = ArgumentScan(names, selection, Place())
    scan.check(ledger, jobs)
    found = Counter[Status](job.status for job in jobs if job.id in scan.found)
    return JobCounts(found, frozenset() if scan.is_complete else UNFINISHED)


def _count_by_argument(ledger: Ledger, names: ArgumentNames, selection: JobSelection) -> JobCounts:
    scan = ArgumentScan(names, selection, Place()).run(ledger, timeout=TIMEOUT)
    counts = ledger.count(replace(selection, tags=(), ids=frozenset(scan.found)))
    return counts if scan.is_complete else counts._replace(cut=selection.statuses or _ALL)
