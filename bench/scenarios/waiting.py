"""Many async jobs that wait at the same time in one worker."""

import time
from collections.abc import Sequence

from bench.figures import Metric, Reading
from bench.rig import MeasurementFailed
from bench.scenario import Open, Part, Scenario, Size
from bench.scenarios.drain import fill

_METRICS = (
    Metric("seconds", "until all are done", "s", more_is_better=False, digits=2),
    Metric("memory", "memory, PSS", "MB", more_is_better=False, digits=1),
)
_JOB_SECONDS = 1.0
#: The most jobs wait just before the first one ends.
_FULLEST = 0.9 * _JOB_SECONDS


def _measure(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        rig.use_async_jobs()
        count = fill(rig, size.waiting, size.quiet, seconds=_JOB_SECONDS)
        worker = rig.start(slots=size.waiting)
        if not rig.records.wait(lambda: bool(rig.records.read()), size.quiet):
            raise MeasurementFailed(f"No job started within {size.quiet:.0f} s. It said: {worker.output}")
        time.sleep(_FULLEST)
        memory = Reading(worker.memory_bytes() / 1e6)
        drained = rig.records.drain(count, limit=size.waiting_limit - _FULLEST, quiet=size.quiet)
        if drained.done < count:
            return [Reading(None, lost=drained.lost, note=f"over {size.waiting_limit:.0f} s"), memory]
        return [Reading(drained.seconds), memory]


SCENARIO = Scenario(
    name="waiting",
    title="Async jobs that wait",
    about="One worker process with 1,000 slots runs 1,000 async jobs that each sleep for 1 s. Timed from the first "
    "start to the last end; memory is that of all the worker's processes while the jobs wait.",
    parts=lambda _size: (Part(metrics=_METRICS, measure=_measure, seconds=lambda _size: 4.5),),
)
