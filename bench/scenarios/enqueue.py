"""How fast jobs are enqueued, by one process, with no worker running."""

from collections.abc import Sequence
from functools import partial

from bench.figures import Metric, Reading
from bench.scenario import Open, Part, Scenario, Size

_METRICS = {
    "one": Metric("one", "one by one", "jobs/s"),
    "threads": Metric("threads", "16 threads", "jobs/s"),
    "bulk": Metric("bulk", "in bulk", "jobs/s"),
}
_LARGE = Metric("large", "100 KiB, one by one", "jobs/s")


def _measure(mode: str, open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        return [Reading(rig.produce(mode, size.enqueue, limit=size.enqueue_limit).rate)]


def _measure_large(open_rig: Open, size: Size) -> Sequence[Reading]:
    padding, count = size.payload[-1]
    with open_rig() as rig:
        return [Reading(rig.produce("one", count, limit=size.enqueue_limit, padding=padding).rate)]


def _parts(_size: Size) -> tuple[Part, ...]:
    empty = (
        Part(metrics=(metric,), measure=partial(_measure, mode), seconds=lambda size: 0.6 + size.enqueue_limit)
        for mode, metric in _METRICS.items()
    )
    return (*empty, Part(metrics=(_LARGE,), measure=_measure_large, seconds=lambda _size: 1.1))


SCENARIO = Scenario(
    name="enqueue",
    title="Enqueue",
    about="No-op jobs are enqueued by one process, for 1 s; each call returns when the job is stored for good. "
    "In bulk: 10,000 jobs in each call.",
    parts=_parts,
)
