"""The queues and their counts, with buttons to pause, resume and purge them."""

from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.source import DataSource


class QueuesQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """This page has no parameters."""


def read(source: DataSource, query: QueuesQuery) -> Shown:
    """Return the counts of each queue."""
    del query
    snapshot = source.status()
    return {
        "snapshot": snapshot,
        "running": snapshot.running_in_slots(),
        "counts_held": source.broker.capabilities.counts_held,
        "forecasts": source.forecasts(snapshot),
        "paused": source.paused_tasks(),
    }


PAGE = PageSpec("/queues", "Queues", "Queues", "queues.html", QueuesQuery, read)
