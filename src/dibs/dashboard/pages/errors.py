"""The groups of errors in a range of time: what fails, how often, and since which release."""

from __future__ import annotations

from typing import Annotated

import msgspec

from dibs.dashboard.charts import Chart, Series, bars, marks, spark
from dibs.dashboard.columns import Axis
from dibs.dashboard.filters import resolve
from dibs.dashboard.page import PageSpec, Shown
from dibs.dashboard.ranges import RangeQuery
from dibs.dashboard.source import DataSource
from dibs.dashboard.wording import number
from dibs.ledger.error_report import ErrorReport
from dibs.ledger.periods import Window
from dibs.model.message import now_ms

_DEFAULT_RANGE = "24h"
_ROWS, _MOST_ROWS = 25, 200


class ErrorsQuery(RangeQuery, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The range, the filters, and the most groups to show."""

    task: str | None = None
    error: str | None = None
    rows: Annotated[int, msgspec.Meta(ge=1, le=_MOST_ROWS)] = _ROWS


def look(source: DataSource, query: ErrorsQuery) -> Shown:
    """Return the groups, the largest first. `report` is None without a ledger."""
    board, now = source.board(), now_ms()
    asked = query.read(now, _DEFAULT_RANGE)
    filters = resolve(source, None, query.task)
    shown: Shown = {"board": board, "now": now, "filters": filters, "tasks": source.tasks(), "report": None}
    shown["default_range"] = _DEFAULT_RANGE
    if board.no_ledger:
        return shown
    report = source.history(
        (query, asked.zone),
        lambda: source.control.errors(
            since=asked.since, until=asked.until, task=filters.task, error=query.error, limit=query.rows
        ),
    )
    axis = Axis.of(Window(report.start, report.end), round(report.step * 1000), now)
    releases = marks(source.releases(), axis.starts.start, axis.end)
    return shown | {
        "report": report,
        "counted_since": source.ledger.counted_since(),
        "period": asked._replace(start=report.start, end=report.end),
        "marks": releases,
        "chart": _chart(report, axis),
        "sparks": {
            group.id: spark(
                group.counts,
                "dead",
                summary=f"At most {number(max(group.counts, default=0))} at once",
                marks=releases,
            )
            for group in report.groups
        },
        "paused": source.paused_tasks(),
        "can_retry": source.broker.capabilities.counts_held,
        "most_rows": _MOST_ROWS,
    }


def _chart(report: ErrorReport, axis: Axis) -> Chart:
    counts = [sum(column) for column in zip([0] * len(axis.starts), *(g.counts for g in report.groups), strict=True)]
    return bars(
        axis,
        [Series("dead", "failures", counts)],
        summary=f"Failures of these groups: {number(sum(counts))} in all, at most {number(max(counts))} {axis.unit}.",
        say=[f"{number(count)} failed" for count in counts],
    )


PAGE = PageSpec("/errors", "Errors", "Errors", "errors.html", ErrorsQuery, look)
