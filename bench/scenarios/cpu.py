"""The processor time that a queue adds to a job that is too long to share its claim with others."""

from collections.abc import Sequence

from bench.costs import cost_per_job, finished
from bench.figures import Metric, Reading
from bench.records import overlap
from bench.rig import MeasurementFailed
from bench.scenario import Open, Part, Scenario, Size
from bench.scenarios.drain import fill

_METRICS = tuple(
    Metric(f"{who}{suffix}", f"{who}, job of {length}", "ms per job", more_is_better=False, digits=2)
    for suffix, length in (("", "10 ms"), ("-long", "100 ms"))
    for who in ("worker", "server")
)
_JOB_SECONDS = (0.01, 0.1)
#: Seconds of work that are not counted: while the backlog is enqueued and analysed, and at its end.
_BEFORE, _AFTER = 0.5, 0.2


def _measure(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        rig.produce("one", 0)  # creates the queues
        worker = rig.start()
        rig.warm_up(worker, size.warm_up)
        readings, enqueued = [], 0
        for seconds in _JOB_SECONDS:
            first = enqueued + round(_BEFORE / seconds)
            last = first + round(size.cpu_window / seconds)
            enqueued += fill(rig, last + round(_AFTER / seconds) - enqueued, size.quiet, seconds=seconds)
            readings += cost_per_job(rig, worker, first=max(first, finished(rig) + 1), last=last, limit=size.quiet)
        if overlap(rig.records.read()):
            raise MeasurementFailed("The worker ran several jobs at a time.")
        return readings


SCENARIO = Scenario(
    name="cpu",
    title="Processor time",
    about="A warm worker with one slot runs a backlog of jobs that sleep for 10 ms, and then for 100 ms. The "
    "processor time of all its processes, and of the server, is divided by the jobs that finish meanwhile.",
    parts=lambda _size: (Part(metrics=_METRICS, measure=_measure, seconds=lambda size: 4 + 2 * size.cpu_window),),
)
