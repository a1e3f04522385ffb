"""The groups of errors in a range of time: what fails, how often, and since which release."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Annotated

import msgspec

from dibs.dashboard.drawing.charts import Axis, Chart, Series, bars, marks, spark
from dibs.dashboard.filters import resolve
from dibs.dashboard.page import PageSpec, RangeQuery, Shown
from dibs.dashboard.source import DataSource
from dibs.dashboard.wording import number
from dibs.ledger.error_report import ErrorReport
from dibs.ledger.periods import Window
from dibs.ledger.statistics import MINUTE
from dibs.model.message import now_ms, to_datetime

_DEFAULT_RANGE = "24h"
_ROWS, _MOST_ROWS = 25, 200


class ErrorsQuery(RangeQuery, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The range, the filters, and the most groups to show."""

    task: str | None = None
    error: str | None = None
    rows: Annotated[int, msgspec.Meta(ge=1, le=_MOST_ROWS)] = _ROWS


def read(source: DataSource, query: ErrorsQuery) -> Shown:
    """Return the groups, the largest first. `report` is None without a ledger."""
    snapshot, now = source.status(), now_ms()
    asked = query.read(now, _DEFAULT_RANGE)
    filters = resolve(source, None, query.task)
    shown: Shown = {"snapshot": snapshot, "now": now, "filters": filters, "tasks": source.tasks(), "report": None}
    shown["default_range"] = _DEFAULT_RANGE
    if snapshot.no_ledger:
        return shown
    find = partial(source.control.errors, task=filters.task, error=query.error, limit=query.rows)

    def read() -> tuple[ErrorReport, ErrorReport]:
        whole = find(since=asked.since, until=asked.until)
        if query.start or query.end or not whole.groups:
            return whole, whole
        times = [*(group.first for group in whole.groups), *(release.at for release in source.releases())]
        if _axis(whole, now).since(times) == _axis(whole, now):
            return whole, whole
        # A short history is read again, because a column of the whole range could hold all of it.
        minutes = Axis(range(whole.start, whole.end, MINUTE)).since(times)
        return whole, find(since=to_datetime(minutes.starts.start), until=to_datetime(whole.end))

    report, drawn = source.history((query, asked.zone), read)
    axis = _axis(drawn, now)
    series = {group.id: group.counts for group in drawn.groups}
    counts = {group.id: series.get(group.id, [0] * len(axis.starts)) for group in report.groups}
    releases = marks(source.releases(), axis.starts.start, axis.end)
    return shown | {
        "report": report,
        # A shortened chart is not the preset, whose link must then ask for the whole day.
        "default_range": _DEFAULT_RANGE if drawn is report else None,
        "counted_since": source.ledger.counted_since(),
        "period": asked._replace(start=report.start, end=report.end),
        "marks": releases,
        "deployments": [release.at for release in source.releases()[1:]],  # the first release replaced none
        "chart": _chart(counts.values(), axis),
        "sparks": {
            group.id: spark(
                counts[group.id],
                "dead",
                summary=f"At most {number(max(counts[group.id], default=0))} at once",
                marks=releases,
            )
            for group in report.groups
        },
        "paused": source.paused_tasks(),
        "can_retry": source.broker.capabilities.counts_held,
        "most_rows": _MOST_ROWS,
    }


def _axis(report: ErrorReport, now: int) -> Axis:
    return Axis.of(Window(report.start, report.end), round(report.step * 1000), now)


def _chart(groups: Iterable[Sequence[int]], axis: Axis) -> Chart:
    counts = [sum(column) for column in zip([0] * len(axis.starts), *groups, strict=True)]
    return bars(
        axis,
        [Series("dead", "failures", counts)],
        summary=f"Failures of these groups: {number(sum(counts))} in all, at most {number(max(counts))} {axis.unit}.",
        say=[f"{number(count)} failed" for count in counts],
    )


PAGE = PageSpec("/errors", "Errors", "Errors", "errors.html", ErrorsQuery, read)
