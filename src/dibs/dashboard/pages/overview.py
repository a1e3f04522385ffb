"""The overview: is all well? Charts, each queue in a row, the runs of each worker, and the latest actions."""

import heapq
from functools import partial
from typing import Annotated, Literal

import msgspec

from dibs.dashboard.drawing.charts import Axis, Chart, ColumnSums, Mark, Series, bars, lines, marks, spark
from dibs.dashboard.drawing.worker_timeline import LEGEND, Timeline, lay_out
from dibs.dashboard.page import PageSpec, RangeQuery, Shown
from dibs.dashboard.source import DataSource
from dibs.dashboard.wording import duration, number
from dibs.dashboard.zones import shown_zone
from dibs.ledger import periods, slots
from dibs.ledger.statistics import MINUTE, Minute
from dibs.model.parsing.ranges import Range
from dibs.operations.reports.status import StatusSnapshot
from dibs.operations.reports.stuck import Stuck, find_stuck

_DEFAULT_RANGE = "1h"
#: How far back the timeline goes, in ms.
_SPANS = {"1m": MINUTE, "5m": 5 * MINUTE, "15m": 15 * MINUTE, "1h": 60 * MINUTE}
#: The most failed runs that are read, and the most other runs.
_RUNS = 1000
_FAILURES, _LONGEST_RUNNING = 8, 5
_ACTIONS, _MOST_ACTIONS = 8, 200
#: The share of failed runs from which the figure is shown in colour.
_WORRYING, _BAD = 0.02, 0.2


class OverviewQuery(RangeQuery, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The range of the charts, how far back the timeline goes, and the most actions to list."""

    span: Literal["1m", "5m", "15m", "1h"] = "5m"
    actions: Annotated[int, msgspec.Meta(ge=1, le=_MOST_ACTIONS)] = _ACTIONS


def read(source: DataSource, query: OverviewQuery) -> Shown:
    """Return all that the overview shows."""
    snapshot = source.status()
    now = snapshot.at
    asked = query.read(now, _DEFAULT_RANGE) if query.start or query.end else None
    minutes = source.minutes(now - 60 * MINUTE)
    hour = ColumnSums(minutes, Axis.last_hour(now))
    releases = source.releases()
    if asked is None or snapshot.no_ledger:
        recorded = [*(minute.start for minute in minutes), *(release.at for release in releases)]
        drawn = ColumnSums(minutes, hour.axis.since(recorded)) if asked is None else hour
        shown = Range(drawn.axis.starts.start, drawn.axis.end, shown_zone())
    else:
        shown, drawn = source.history(
            ("queues", query.start, query.end, asked.zone), lambda: _read(source, asked, now)
        )
    totals = hour.totals()
    rate = totals.failures / totals.outcomes if totals.outcomes else 0.0
    marked = marks(releases, drawn.axis.starts.start, drawn.axis.end)
    timeline = _timeline(source, snapshot, query, minutes)
    by_queue = snapshot.running_in_slots()
    running = ((job, worker) for worker in snapshot.workers for job in slots.running(worker))
    return {
        "snapshot": snapshot,
        "counts_held": source.broker.capabilities.counts_held,
        "spans": list(_SPANS),
        "hour": totals,
        "alarm": "bad" if rate >= _BAD else "warn" if rate >= _WORRYING else "",
        "last": _last_minute(hour),
        "slots": sum(worker.slots for worker in snapshot.workers),
        "running": by_queue,
        "listed": sum(count or 0 for count in by_queue.values()),
        "busy": sum(map(slots.busy, snapshot.workers)),
        # A shortened range is not the preset, whose link must then ask for the whole hour.
        "default_range": _DEFAULT_RANGE if drawn.axis == hour.axis else None,
        "period": shown,
        "marks": marked,
        "counted_since": 0 if snapshot.no_ledger else source.ledger.counted_since(),
        "throughput": _throughput(drawn),
        "waiting": _waiting(drawn),
        "depth": _depth(drawn),
        "rows": _rows(snapshot, drawn, marked),
        "forecasts": source.forecasts(snapshot),
        "paused": source.paused_tasks(),
        "stuck": _stuck(source, snapshot),
        "timeline": timeline,
        "legend": LEGEND,
        "timeline_marks": marks(releases, timeline.since, timeline.until),
        "longest": heapq.nsmallest(_LONGEST_RUNNING, running, key=lambda each: each[0].since),
        "failures": source.failures(limit=_FAILURES),
        "actions": source.actions(asked, limit=query.actions + 1),
        "most_actions": _MOST_ACTIONS,
    }


def _stuck(source: DataSource, snapshot: StatusSnapshot) -> Stuck:
    """Return what is stuck, without hidden keys."""
    find = partial(find_stuck, source.broker, snapshot)
    states = tuple((queue.name, not queue.ready, queue.is_paused) for queue in snapshot.queues)
    found = find() if snapshot.no_ledger else source.history(("stuck", states), find)
    if not source.hides_arguments:
        return found
    return msgspec.structs.replace(found, paused_keys=[keys._replace(labels=[]) for keys in found.paused_keys])


def _read(source: DataSource, asked: Range, now: int) -> tuple[Range, ColumnSums]:
    """Return the range as the ledger rounds it, and its sums."""
    window = periods.window(asked.start, asked.end, now)
    step = window.step(now)
    columns = ColumnSums(source.ledger.queue_sums(window, step), Axis.of(window, step, now))
    return asked._replace(start=window.start, end=window.end), columns


def _last_minute(hour: ColumnSums) -> dict[str, float | None]:
    """Return the numbers of the last complete minute, or of the current one if it has more."""
    ended, waits = hour.ended(), hour.waits()
    return {"ended": max(ended[-2:]), "wait": waits[-1] if waits[-1] is not None else waits[-2]}


def _throughput(columns: ColumnSums) -> Chart:
    kinds = (("done", "done"), ("cancelled", "cancelled"), ("retry", "retried"), ("dead", "dead"))
    series = [Series(kind, name, columns.counts(name)) for kind, name in kinds]
    say = [
        ", ".join(f"{number(one.values[place])} {one.name}" for one in series if one.values[place]) or "nothing"
        for place in range(len(columns.axis.starts))
    ]
    totals = columns.totals()
    return bars(
        columns.axis,
        series,
        summary=f"Finished runs: {number(totals.done)} done, "
        f"{number(totals.retried)} retried, {number(totals.dead)} dead, "
        f"{number(totals.cancelled)} cancelled; at most {number(max(columns.ended()))} {columns.axis.unit}.",
        say=say,
    )


def _waiting(columns: ColumnSums) -> Chart:
    mean, longest = columns.waits(), columns.longest()
    totals = columns.totals()
    return lines(
        columns.axis,
        [Series("wait", "mean", mean), Series("longest", "longest", longest)],
        summary=f"Waiting time: {duration(totals.wait)} on average, {duration(totals.longest)} at most.",
        say=[
            "no job started" if one is None else f"{duration(one)} on average, longest {duration(most)}"
            for one, most in zip(mean, longest, strict=True)
        ],
        is_duration=True,
    )


def _depth(columns: ColumnSums) -> Chart:
    depths = columns.depths()
    known = [depth for depth in depths if depth is not None]
    return lines(
        columns.axis,
        [Series("depth", "waiting", depths)],
        summary=f"Waiting jobs: {number(known[-1] if known else None)} at the end, "
        f"{number(max(known, default=None))} at most.",
        say=["not counted" if depth is None else f"{number(depth)} waiting" for depth in depths],
    )


def _rows(snapshot: StatusSnapshot, columns: ColumnSums, marked: list[Mark]) -> list[Shown]:
    by_queue, rows = columns.by_queue(), []
    for queue in snapshot.queues:
        own = by_queue.get(queue.name) or ColumnSums((), columns.axis)
        totals, ended, waits, depths = own.totals(), own.ended(), own.waits(), own.depths()
        rows.append(
            {
                "queue": queue,
                "totals": totals,
                "ended": spark(ended, "done", summary=f"{number(sum(ended))} finished", marks=marked),
                "waits": spark(waits, "wait", summary=f"{duration(totals.wait)} average wait", marks=marked),
                "depths": spark(depths, "depth", summary=f"{number(queue.ready)} waiting now", marks=marked),
            }
        )
    return rows


def _timeline(source: DataSource, snapshot: StatusSnapshot, query: OverviewQuery, minutes: list[Minute]) -> Timeline:
    """`minutes` must be read before the runs. Otherwise a run that has just ended would seem to be gone."""
    span = _SPANS[query.span]
    past = source.runs(periods.floor(snapshot.at - span, MINUTE), limit=_RUNS)
    return lay_out(past, snapshot.workers, span=span, now=snapshot.at, minutes=minutes)


PAGE = PageSpec("/", "Overview", "Overview", "overview.html", OverviewQuery, read)
