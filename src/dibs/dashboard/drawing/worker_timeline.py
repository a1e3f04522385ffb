"""The timeline of runs: each worker's runs in lanes, one lane per busy slot, for the template to draw.

The slot of a run is not recorded. A worker's runs are packed into as few lanes as possible, which equals the number
of slots that it used. Consecutive runs that are too short to see are drawn as one bar. A short failed
run is drawn too wide, so its height makes up for that: it is the share of such failures among the runs nearby.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import pairwise
from typing import NamedTuple

from dibs.ledger.slots import running
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import MINUTE, Minute, PastRun, PastRuns

#: The name of each kind of bar: every `RunInfo.outcome`, and "running".
LEGEND = {
    "running": "running",
    "done": "done",
    "fan-out": "fanned out",
    "retry": "failed, retried",
    "dead": "dead",
    "cancelled": "cancelled",
    "interrupted": "interrupted",
    "lost": "worker died",
}
#: The runs that `Minute.runs` does not count.
_UNSETTLED = frozenset({"lost", "interrupted"})
#: The most workers that are drawn, and the most lanes of each.
_WORKERS, _LANES = 12, 16
#: In pixels: a worker's name, a lane with its gap, the gap between workers.
_HEAD, LANE, _FOOT = 20, 16, 8
#: A bar shows its name if it has this width per character, or this total width, in percent.
_CHARACTER, _NAMED = 0.55, 12.0
#: A bar below this width in percent is merged with its neighbours.
_NARROW = 0.25
#: The smallest width of a bar in percent. A bar without width would be invisible.
_THIN = 0.2
#: The bars that are never merged with others. A line leads from a lost run to the next one.
_ALONE = frozenset({"lost", "running"})
#: The window advances in this many steps.
_STEPS = 150
#: In pixels: a bar, and the lowest mark of a failure.
_HEIGHT, _LOWEST = 13, 2
#: The share of failures is counted in columns of this width in percent.
_COLUMN = 2.0
_FAILED = frozenset({"retry", "dead"})


class Bar(NamedTuple):
    """One run, in percent across and pixels down."""

    id: str
    task: str
    attempt: int
    outcome: str
    left: float
    width: float
    top: int
    started: int
    #: None: it is running.
    ended: int | None
    has_name: bool
    #: How many runs it stands for.
    runs: int = 1
    height: int = _HEIGHT

    @property
    def is_mark(self) -> bool:
        """Whether it fills only a part of its lane's height."""
        return self.height < _HEIGHT

    @property
    def key(self) -> str:
        """A key that identifies the bar for as long as it is drawn."""
        return f"{self.id[-12:]} {self.started} {self.attempt}"


class Band(NamedTuple):
    """One worker."""

    name: str
    top: int
    #: Of all its lanes.
    height: int
    slots: int | None
    is_alive: bool
    #: Lanes that are not drawn.
    left_out: int


class Connector(NamedTuple):
    """A link from a lost run to the run that replaced it."""

    x1: float
    y1: float
    x2: float
    y2: float


class Timeline(NamedTuple):
    """Everything that the template draws."""

    since: int
    until: int
    height: int
    bands: list[Band]
    bars: list[Bar]
    links: list[Connector]
    #: Before this, in percent across, runs that are done are not drawn: there were too many.
    veil: float
    whole_since: int
    #: The left edge and the width, in percent, of each period with runs that have no record.
    gaps: list[tuple[float, float]]
    #: One bar can stand for many.
    runs: int


class _Stretch(NamedTuple):
    id: str
    task: str
    attempt: int
    worker: str
    started: int
    ended: int | None
    outcome: str


def lay_out(
    past: PastRuns, workers: Sequence[WorkerInfo], *, span: int, now: int, minutes: Sequence[Minute] = ()
) -> Timeline:
    """Lay out the runs of the last `span` ms.

    Args:
        past: the runs that ended in that time, from the start of its first minute.
        workers: the live workers, with their running jobs.
        span: in ms.
        now: in ms since 1970.
        minutes: the statistics, which also count the runs of jobs that are no longer kept.
    """
    step = max(span // _STEPS, 1)
    now = -(-now // step) * step  # so that the picture moves in steps, and not at every update
    since = now - span
    stretches = list(_stretch([run for run in past.runs if run.ended >= since]))
    # A snapshot may still show a run that has ended. An attempt's number repeats after a replay or an interruption.
    ends = {(run.id, run.attempt, run.worker): run.ended for run in sorted(past.runs, key=lambda run: run.ended)}
    stretches += [
        _Stretch(job.id, job.task or "–", job.attempt, worker.worker, job.since, None, "running")
        for worker in workers
        for job in running(worker)
        if ends.get((job.id, job.attempt, worker.worker), 0) < job.since
    ]
    veil = round(max(past.whole_since - since, 0) / span * 100, 2)
    veil = veil if veil > 1 else 0.0
    bands, bars, height = _place(stretches, workers, since, now, veil)
    gaps = [
        (round((start - since) / span * 100, 2), round((end - start) / span * 100, 2))
        for start, end in _find_gaps(past, minutes, since, now)
    ]
    return Timeline(since, now, height, bands, bars, _link(bars), veil, past.whole_since, gaps, len(stretches))


def _find_gaps(past: PastRuns, minutes: Sequence[Minute], since: int, now: int) -> list[tuple[int, int]]:
    """Return the periods in which more runs were counted than are recorded, the latest first."""
    runs, ran = Counter[int](), Counter[int]()
    for minute in minutes:
        runs[minute.start] += minute.runs
        ran[minute.start] += minute.ran
    for run in past.runs:
        if run.outcome not in _UNSETTLED:
            start = run.ended - run.ended % MINUTE
            runs[start] -= 1
            ran[start] -= run.ended - run.started
    starts = [start for start in runs if start >= past.whole_since and since < start + MINUTE and start < now]
    if sum(runs[start] for start in starts) <= 0:
        return []  # a run may be counted in the minute after its end
    gaps: list[tuple[int, int]] = []
    for start in sorted((start for start in starts if runs[start] > 0), reverse=True):
        left, right = max(start - max(ran[start], 0) // runs[start], since), min(start + MINUTE, now)
        if gaps and gaps[-1][0] <= right:
            later, right = gaps.pop()
            left = min(left, later)
        gaps.append((left, right))
    return gaps


def _stretch(runs: Sequence[PastRun]) -> Iterator[_Stretch]:
    """Yield the past runs as they are drawn. Runs that were lost with the same worker end together.

    On RabbitMQ, a lost run ends at the start of the job's next run, which may have waited for a free slot.
    """
    ends: dict[str | None, list[int]] = {}
    for run in sorted(runs, key=lambda run: run.ended):
        if run.outcome == "lost":
            ends.setdefault(run.worker, []).append(run.ended)
    for run in runs:
        ended = run.ended
        if run.outcome == "lost":
            ended = next((end for end in ends[run.worker] if end > run.started), ended)
        yield _Stretch(run.id, run.task or "–", run.attempt, run.worker or "–", run.started, ended, run.outcome)


def _place(
    stretches: Iterable[_Stretch], workers: Sequence[WorkerInfo], since: int, now: int, veil: float
) -> tuple[list[Band], list[Bar], int]:
    by_worker: dict[str, list[_Stretch]] = {worker.worker: [] for worker in workers}
    for stretch in stretches:
        by_worker.setdefault(stretch.worker, []).append(stretch)
    alive = {worker.worker: worker.slots for worker in workers}
    bands, bars, top = [], [], 0
    for name in sorted(by_worker)[:_WORKERS]:
        lanes = _pack(by_worker[name])
        shown = lanes[:_LANES]
        top += _HEAD
        drawn = [
            [_bar(stretch, top + number * LANE, since, now) for stretch in lane] for number, lane in enumerate(shown)
        ]
        for lane in _scale_failures(drawn, veil):
            bars += sorted(_merge(lane), key=lambda bar: bar.is_mark)  # marks are painted last
        height = max(len(shown), 1) * LANE
        bands.append(Band(name, top, height, alive.get(name), name in alive, len(lanes) - len(shown)))
        top += height + _FOOT
    return bands, bars, top


def _pack(stretches: list[_Stretch]) -> list[list[_Stretch]]:
    """Put stretches into as few lanes as they fit into without overlap, each into the first that is free."""
    lanes: list[list[_Stretch]] = []
    free: list[int] = []
    busy: list[tuple[float, int]] = []
    for stretch in sorted(stretches, key=lambda one: one.started):
        while busy and busy[0][0] <= stretch.started:
            heappush(free, heappop(busy)[1])
        if not free:
            free.append(len(lanes))
            lanes.append([])
        lane = heappop(free)
        lanes[lane].append(stretch)
        heappush(busy, (float("inf") if stretch.ended is None else stretch.ended, lane))
    return lanes


def _bar(stretch: _Stretch, top: int, since: int, now: int) -> Bar:
    width = max(now - since, 1)
    left = max(stretch.started - since, 0) / width * 100
    right = min((stretch.ended or now) - since, width) / width * 100
    return Bar(
        stretch.id,
        stretch.task,
        stretch.attempt,
        stretch.outcome,
        round(left, 2),
        round(max(right - left, _THIN), 2),
        top,
        stretch.started,
        stretch.ended,
        right - left > min(_CHARACTER * len(stretch.task), _NAMED),
    )


def _scale_failures(lanes: list[list[Bar]], veil: float) -> list[list[Bar]]:
    """Lower a worker's short failed runs to their share: retries along the lower edge, dead jobs along the upper.

    Left of `veil` the successful runs are missing. The share is unknown there, and each failure is a low mark.
    """
    counted = [bar for lane in lanes for bar in lane if bar.left + bar.width >= veil]
    runs = Counter(bar.left // _COLUMN for bar in counted)
    alike = Counter((bar.left // _COLUMN, bar.outcome) for bar in counted)

    def scale(bar: Bar) -> Bar:
        is_veiled = bar.left + bar.width < veil
        if bar.outcome not in _FAILED or (bar.width >= _NARROW and not is_veiled):
            return bar
        column = bar.left // _COLUMN
        if not is_veiled and alike[column, bar.outcome] == 1:
            return bar  # a rare failure must catch the eye
        share = 0 if is_veiled else alike[column, bar.outcome] / runs[column]
        height = max(round(share * _HEIGHT), _LOWEST)
        top = bar.top + (_HEIGHT - height if bar.outcome == "retry" else 0)
        return bar._replace(top=top, height=height, has_name=False)

    return [[scale(bar) for bar in lane] for lane in lanes]


def _merge(bars: Iterable[Bar]) -> list[Bar]:
    """Return the bars of a lane, with those merged that are too narrow to distinguish.

    Only bars of one outcome are merged, so that a single failure stays visible. Lost runs are never merged.
    """
    merged: list[Bar] = []
    places: dict[str, int] = {}
    for bar in bars:
        place = places.get(bar.outcome)
        last = None if place is None else merged[place]
        if (
            place is not None
            and last is not None
            and bar.outcome not in _ALONE
            and abs(bar.height - last.height) <= 1
            and bar.width < _NARROW
            and (last.runs > 1 or last.width < _NARROW)
            and bar.left - last.left - last.width < _NARROW
        ):
            width = round(bar.left + bar.width - last.left, 2)
            merged[place] = last._replace(width=width, ended=bar.ended, has_name=False, runs=last.runs + 1)
        else:
            places[bar.outcome] = len(merged)
            merged.append(bar)
    return merged


def _link(bars: Iterable[Bar]) -> list[Connector]:
    """Link each lost run to the next run of the same job."""
    by_job: dict[str, list[Bar]] = {}
    for bar in bars:
        by_job.setdefault(bar.id, []).append(bar)
    links = []
    for runs in by_job.values():
        runs.sort(key=lambda bar: bar.started)
        for lost, after in pairwise(runs):
            if lost.outcome == "lost":
                middle = (LANE - 3) / 2
                links.append(Connector(lost.left + lost.width, lost.top + middle, after.left, after.top + middle))
    return links
