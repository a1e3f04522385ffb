"""Counts the jobs that a `JobSearch` lists for each status: those with the tags, and those with the arguments."""

from __future__ import annotations

from msgspec.structs import replace

from dibs.ledger.job_info import STATUSES, JobCounts, JobSelection
from dibs.ledger.ledger import Ledger
from dibs.model.headers import FLOW
from dibs.operations.argument_scan import ArgumentScan, Place
from dibs.operations.arguments import ArgumentNames
from dibs.operations.finding import TIMEOUT

_ALL = frozenset(STATUSES)


def count_by_status(ledger: Ledger, names: ArgumentNames, selection: JobSelection) -> JobCounts:
    """Count the jobs of every status under the selection's other conditions.

    The selected statuses get a scan of their own, so that it reaches as far back as the scan of their list.
    """
    counts = ledger.count(replace(selection, statuses=None))
    if all(term.name == FLOW for term in selection.tags):
        return counts
    counts = counts.plus(_count_by_argument(ledger, names, selection))
    if others := _ALL - (selection.statuses or _ALL):
        counts = counts.plus(_count_by_argument(ledger, names, replace(selection, statuses=others)))
    return counts


def _count_by_argument(ledger: Ledger, names: ArgumentNames, selection: JobSelection) -> JobCounts:
    scan = ArgumentScan(names, selection, Place()).run(ledger, timeout=TIMEOUT)
    counts = ledger.count(replace(selection, tags=(), ids=frozenset(scan.found)))
    return counts if scan.is_complete else counts._replace(cut=selection.statuses or _ALL)
