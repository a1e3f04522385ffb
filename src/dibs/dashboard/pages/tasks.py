"""The tasks in a range of time: their share of all run time, their durations and failures, and pausing them."""

from collections.abc import Sequence
from typing import Annotated

import msgspec

from dibs.dashboard.drawing.charts import Axis, Chart, Series, bars, marks
from dibs.dashboard.page import PageSpec, RangeQuery, Shown
from dibs.dashboard.source import DataSource
from dibs.dashboard.wording import duration
from dibs.ledger.periods import DAY, SPANS, Window
from dibs.ledger.task_sums import OTHER, SumsByStart, TaskReport, TaskStats
from dibs.model.message import now_ms

_DEFAULT_RANGE = "1h"
_ROWS = 50
#: The classes of the tasks that have their own colour in the chart.
_COLOURS = ("first", "second", "third")
#: The most sums that the chart reads. With many tasks, its columns are wider.
_MOST_SUMS = 65_000


class TasksQuery(RangeQuery, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The range, a part of the name, and the page number."""

    search: str = ""
    page: Annotated[int, msgspec.Meta(ge=1)] = 1


def read(source: DataSource, query: TasksQuery) -> Shown:
    """Return one page of tasks, by run time. Tasks without runs come last, so that they can be paused too."""
    snapshot, now = source.status(), now_ms()
    asked = query.read(now, _DEFAULT_RANGE)
    shown: Shown = {"snapshot": snapshot, "now": now, "default_range": _DEFAULT_RANGE, "report": None}
    if snapshot.no_ledger:
        return shown
    key = (query.start, query.end, asked.zone)
    report = source.history(("tasks", key), lambda: source.control.tasks(since=asked.since, until=asked.until))
    paused = source.paused_tasks()
    idle = {*source.tasks(), *paused} - {stats.task for stats in report.tasks}
    matches = [
        stats
        for stats in (*report.tasks, *map(_idle, sorted(idle)))
        if query.search.casefold() in stats.task.casefold()
    ]
    window = Window(report.start, report.end)
    axis = whole = Axis.of(window, _step(report, now), now)
    names = [stats.task for stats in matches if stats.ran]
    sums = (
        source.history(("sums", key, whole), lambda: source.ledger.task_sums(window, whole.starts.step))
        if names
        else {}
    )
    if not (query.start or query.end):
        axis = whole.since([*sums, *(release.at for release in report.releases)])
    last_page = max(len(matches) - 1, 0) // _ROWS + 1
    number = min(query.page, last_page)
    return shown | {
        "report": report,
        # A shortened chart is not the preset, whose link must then ask for the whole hour.
        "default_range": _DEFAULT_RANGE if axis == whole else None,
        "counted_range": _DEFAULT_RANGE,
        "counted_since": source.ledger.counted_since(),
        "period": asked._replace(start=report.start, end=report.end),
        "marks": marks(report.releases, axis.starts.start, axis.end),
        "chart": source.history(("chart", key, query.search, axis), lambda: _chart(sums, axis, names)),
        "colours": dict(zip(names, _COLOURS, strict=False)),
        "rows": matches[(number - 1) * _ROWS : number * _ROWS],
        "paused": paused,
        "other": OTHER,
        "page_number": number,
        "last_page": last_page,
    }


def _idle(task: str) -> TaskStats:
    return TaskStats(task=task, runs=0, failed=0, ran=0, share=0.0, median=None, p95=None)


def _step(report: TaskReport, now: int) -> int:
    sums = len(report.tasks) * (report.end - report.start)
    shortest = next((span for span in SPANS if sums / span <= _MOST_SUMS), DAY)
    return max(Window(report.start, report.end).step(now), shortest)


def _chart(sums: SumsByStart, axis: Axis, names: Sequence[str]) -> Chart:
    columns = [sums.get(start, {}) for start in axis.starts]

    def ran(tasks: Sequence[str]) -> list[int]:
        return [sum(column[task].ran for task in tasks if task in column) for column in columns]

    series = [Series(colour, name, ran([name])) for name, colour in zip(names, _COLOURS, strict=False)]
    series.append(Series("rest", "other tasks", ran(names[len(_COLOURS) :])))
    return bars(
        axis,
        series,
        summary=f"Run time {axis.unit}, by task. The table below has the sums.",
        say=[
            ", ".join(f"{one.name} {duration(one.values[place])}" for one in series if one.values[place]) or "nothing"
            for place in range(len(columns))
        ],
        is_duration=True,
    )


PAGE = PageSpec("/tasks", "Tasks", "Tasks", "tasks.html", TasksQuery, read)
