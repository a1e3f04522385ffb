"""How fast workers do jobs that do nothing."""

import os
from collections.abc import Sequence
from functools import partial

from bench.figures import Metric, Reading
from bench.records import Drain, after_warm_up
from bench.rig import MeasurementFailed, Rig
from bench.scenario import Open, Part, Scenario, Size

#: Slots and executors of each metric.
_WORKERS = {
    "slot": (Metric("slot", "1 slot", "jobs/s"), 1, 1),
    "slots": (Metric("slots", "8 slots", "jobs/s"), 8, 1),
    "executors": (Metric("executors", "2 processes", "jobs/s"), 1, 2),
}


def fill(rig: Rig, count: int, limit: float, *, first: int = 0, seconds: float = 0.0) -> int:
    """Put jobs into the queue by the fastest way, and analyse its tables. Return how many there was time for."""
    mode = "threads" if "enqueue.bulk" in rig.system.lacks else "bulk"
    filled = rig.produce(mode, count, limit=limit, first=first, seconds=(seconds,)).count
    rig.server.analyze(rig.url)
    return filled


def work_off(rig: Rig, count: int, size: Size, *, slots: int, executors: int = 1) -> Drain:
    """Start a worker and wait until it did so many jobs.

    Raises:
        MeasurementFailed: it did none.
    """
    worker = rig.start(slots=slots, executors=executors)
    drained = rig.records.drain(count, limit=size.warm_up + size.drain_limit, quiet=size.quiet)
    if not drained.done:
        raise MeasurementFailed(f"The worker did no job within {size.quiet:.0f} s. It said: {worker.output}")
    return drained


def reading(drained: Drain, note: str = "") -> Reading:
    """Return the rate, and what there is to say about it besides the note."""
    cut = "not all were done when the time was up" if drained.is_cut else ""
    return Reading(drained.rate, lost=drained.lost, note="; ".join(filter(None, (note, cut))))


def short(filled: int, count: int) -> str:
    """Return a note if fewer jobs wait than were asked for."""
    return f"fewer than {count:,} waited: the time for filling was up" if filled < count else ""


def _measure(slots: int, executors: int, open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        rig.use_drain_settings()
        backlog = min(size.drain, rig.system.backlog or size.drain)
        count = fill(rig, backlog, size.fill_limit)
        os.sync()
        drained = work_off(rig, count, size, slots=slots, executors=executors)
        rig.close()
        warm = after_warm_up(rig.records.read(), size.warm_up)
        brief = "" if drained.is_cut else f"the backlog lasted for less than {size.drain_limit:g} s"
        note = "; ".join(filter(None, (short(count, backlog), brief)))
        return [Reading(warm.rate or None, lost=drained.lost, note=note)]


def _parts(_size: Size) -> tuple[Part, ...]:
    return tuple(
        Part(
            metrics=(metric,),
            measure=partial(_measure, slots, executors),
            seconds=lambda size: 2 + size.drain / 35_000 + size.warm_up + size.drain_limit,
        )
        for metric, slots, executors in _WORKERS.values()
    )


SCENARIO = Scenario(
    name="drain",
    title="Drain",
    about="400,000 empty jobs wait in an analysed table when a worker starts; slower systems get only enough to "
    "outlast the measurement. The first second warms the worker up, and the next three are timed.",
    parts=_parts,
)
