"""How fast jobs are enqueued, by one process, with no worker running."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from bench.figures import Metric, Reading
from bench.scenario import Open, Part, Scenario, Size

_METRICS = {
    "one": Metric("one", "one by one", "jobs/s"),
    "threads": Metric("threads", "16 threads", "jobs/s"),
    "bulk": Metric("bulk", "in bulk", "jobs/s"),
}


def _measure(mode: str, open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        return [Reading(rig.produce(mode, size.enqueue, limit=size.enqueue_limit).rate)]


def _parts(_size: Size) -> tuple[Part, ...]:
    return tuple(
        Part(metrics=(metric,), measure=partial(_measure, mode), seconds=lambda size: 2 + size.enqueue_limit)
        for mode, metric in _METRICS.items()
    )


SCENARIO = Scenario(
    name="enqueue",
    title="Enqueue",
    about="No-op jobs are enqueued by one process, for 3 s; each call returns when the job is stored for good. "
    "In bulk: 10,000 jobs in each call.",
    parts=_parts,
)
