"""Finds the groups of errors for `app.control.errors`, with the release at which each began."""

import sys

from msgspec.structs import replace

from dibs.ledger import periods
from dibs.ledger.error_report import ErrorReport
from dibs.ledger.ledger import Ledger
from dibs.ledger.releases import release_at
from dibs.model.message import now_ms
from dibs.operations.search import Moment, check_group, check_limit, check_text, select_range


def find_errors(
    ledger: Ledger | None,
    since: Moment | None,
    until: Moment | None,
    *,
    task: str | None,
    error: str | None,
    limit: int | None,
) -> ErrorReport:
    """Return the groups with failures in the range. See `Control.errors`. None is an empty ledger."""
    (start, end), now = select_range(since, until, periods.DAY / 1000), now_ms()
    task = None if task is None else check_text("task", task)
    error, most = check_group(error), sys.maxsize if limit is None else check_limit(limit)
    window = periods.window(start, end, now)
    if ledger is None:
        return ErrorReport(groups=[], start=window.start, end=window.end, step=window.step(now) / 1000)
    report = ledger.errors(window, task=task, error=error, limit=most)
    releases = ledger.releases() if report.groups else []
    groups = [
        replace(group, release=last.name, released=last.at) if (last := release_at(releases, group.began)) else group
        for group in report.groups
    ]
    return replace(report, groups=groups)
