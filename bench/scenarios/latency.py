"""How soon an idle worker begins, and what it costs while it waits."""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from bench.costs import cost_per_job
from bench.figures import Metric, Reading, percentile
from bench.rig import MeasurementFailed
from bench.scenario import Open, Part, Scenario, Size

_METRICS = (
    Metric("p50", "enqueue to start, p50", "ms", more_is_better=False, digits=1),
    Metric("p99", "p99", "ms", more_is_better=False, digits=1),
    Metric("memory", "memory, PSS", "MB", more_is_better=False, digits=1),
    Metric("first", "worker to first job", "ms", more_is_better=False),
    Metric("worker", "worker's CPU", "ms per job", more_is_better=False, digits=2),
    Metric("server", "server's CPU, with the enqueue", "ms per job", more_is_better=False, digits=2),
)
_CPU = Metric("cpu", "idle CPU", "% of a core", more_is_better=False, digits=2)
#: Seconds in which a worker finishes starting, after its first job.
_SETTLE = 2.0
#: The first jobs, during which the server still prepares the statements of the new producer.
_UNCOUNTED = 6


def _measure(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        rig.produce("one", 0)  # creates the queues, and enqueues the producer's warm-up job
        worker = rig.start()
        if not rig.records.wait(lambda: bool(rig.records.warm_ups()), size.quiet):
            raise MeasurementFailed(f"No first job within {size.quiet:.0f} s. It said: {worker.output}")
        first = (rig.records.warm_ups()[0].start - worker.started) / 1e6
        rig.warm_up(worker, size.warm_up)
        with ThreadPoolExecutor(1) as thread:
            producing = thread.submit(rig.produce, "spaced", size.latency)
            costs = cost_per_job(rig, worker, first=_UNCOUNTED, last=size.latency - 2, limit=size.quiet)
        sent = producing.result().sent
        drained = rig.records.drain(size.latency, limit=size.drain_limit, quiet=size.quiet)
        started = {record.number: record.start for record in reversed(rig.records.read())}
        waits = [(started[number] - at) / 1e6 for number, at in enumerate(sent) if number in started]
        return [
            Reading(percentile(waits, 50), lost=drained.lost),
            Reading(percentile(waits, 99), lost=drained.lost),
            Reading(worker.memory_bytes() / 1e6),
            Reading(first),
            *costs,
        ]


def _measure_cpu(open_rig: Open, size: Size) -> Sequence[Reading]:
    with open_rig() as rig:
        worker = rig.start()
        rig.wait_ready(worker)
        time.sleep(_SETTLE)
        before, began = worker.cpu_seconds(), time.monotonic()
        time.sleep(size.idle)
        return [Reading(100 * (worker.cpu_seconds() - before) / (time.monotonic() - began))]


SCENARIO = Scenario(
    name="latency",
    title="When idle",
    about="A worker with one slot starts and runs a job that waits for it. After a warm-up, 40 jobs arrive, one "
    "every 30 to 70 ms; each is timed from the enqueue call to its first line. Memory and CPU are those of all the "
    "worker's processes; the idle CPU is taken over 8 s without any job.",
    parts=lambda _size: (
        Part(metrics=_METRICS, measure=_measure, seconds=lambda size: 2.8 + size.latency * 0.052),
        Part(metrics=(_CPU,), measure=_measure_cpu, seconds=lambda size: 3.5 + size.idle),
    ),
)
