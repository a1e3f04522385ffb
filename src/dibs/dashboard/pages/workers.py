"""The live workers, with their executors and running jobs."""

from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.source import DataSource
from dibs.ledger.slots import busy, per_executor
from dibs.ledger.snapshot import total_memory


class WorkersQuery(Query, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """This page has no parameters."""


def read(source: DataSource, query: WorkersQuery) -> Shown:
    """Return the latest status of each worker."""
    del query
    snapshot = source.status()
    versions = {worker.version for worker in snapshot.workers}
    return {
        "snapshot": snapshot,
        "now": snapshot.at,
        "versions": versions,
        "busy": busy,
        "per_executor": per_executor,
        "total_memory": total_memory,
    }


PAGE = PageSpec("/workers", "Workers", "Workers", "workers.html", WorkersQuery, read)
