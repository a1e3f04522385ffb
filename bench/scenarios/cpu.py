"""The processor time that a queue adds to a job that is too long to share its claim with others."""

from __future__ import annotations

import time
from collections.abc import Sequence

from bench.figures import Metric, Reading
from bench.processes import Tree
from bench.records import overlap
from bench.rig import MeasurementFailed, Rig
from bench.scenario import Open, Part, Scenario, Size
from bench.scenarios.drain import fill

_METRICS = (
    Metric("worker", "worker", "ms per job", more_is_better=False, digits=2),
    Metric("server", "server", "ms per job", more_is_better=False, digits=2),
)
_JOB_SECONDS = 0.01
#: The first jobs pay for the worker's start and are not counted.
_WARM_UP = 15
#: Extra jobs, so that the backlog outlasts the measurement.
_SPARE = 50


def _measure(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        fill(rig, _WARM_UP + int(size.cpu_window / _JOB_SECONDS) + _SPARE, size.quiet, seconds=_JOB_SECONDS)
        worker = rig.start()
        if not rig.records.wait(lambda: _finished(rig) >= _WARM_UP, size.quiet):
            raise MeasurementFailed(f"Fewer than {_WARM_UP} jobs ran in {size.quiet:.0f} s. It said: {worker.output}")
        before = _counters(rig, worker)
        time.sleep(size.cpu_window)
        server, own, jobs = (last - first for first, last in zip(before, _counters(rig, worker), strict=True))
        if not jobs:
            raise MeasurementFailed(f"No job ran in {size.cpu_window:g} s. It said: {worker.output}")
        if overlap(rig.records.read()):
            raise MeasurementFailed("The worker ran several jobs at a time.")
        return [Reading(1000 * own / jobs), Reading(1000 * server / jobs or None)]


def _counters(rig: Rig, worker: Tree) -> tuple[float, float, int]:
    """Return the processor seconds of the server and of the worker, and the number of finished jobs."""
    return rig.server.cpu_seconds(), worker.cpu_seconds(), _finished(rig)


def _finished(rig: Rig) -> int:
    return sum(1 for record in rig.records.read() if record.end)


SCENARIO = Scenario(
    name="cpu",
    title="Processor time",
    about="A worker with one slot runs a backlog of jobs that sleep for 10 ms. The processor time of all its "
    "processes, and of the server, is divided by the jobs that finish meanwhile.",
    parts=lambda _size: (Part(metrics=_METRICS, measure=_measure, seconds=lambda size: 2.2 + size.cpu_window),),
)
