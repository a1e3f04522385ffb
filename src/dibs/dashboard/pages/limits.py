"""Limits and unique keys: the jobs that run and wait."""

from dibs.dashboard.page import PageSpec, Query, Shown
from dibs.dashboard.source import DataSource
from dibs.model.keys import MAX_RUNNING
from dibs.model.message import now_ms
from dibs.tools.doctor.limits import check_gate


def read(source: DataSource, query: Query) -> Shown:
    """Return the limits and the warnings about them."""
    del query
    snapshot, report = source.status(), source.limits.get()
    findings = list(check_gate(report, snapshot.known_workers))
    fanned_out = source.fanned_out(key for limit in report.limits for key in limit.busiest)
    return {
        "snapshot": snapshot,
        "fanned_out": fanned_out,
        "limits": report.limits,
        "findings": findings,
        "now": now_ms(),
        "unlimited": MAX_RUNNING,
    }


PAGE = PageSpec("/limits", "Limits", "Limits", "limits.html", Query, read)
