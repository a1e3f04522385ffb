"""The processor time per job of a worker and its server, between the ends of two jobs."""

from bench.figures import Reading
from bench.processes import Tree
from bench.rig import MeasurementFailed, Rig


def cost_per_job(rig: Rig, worker: Tree, *, first: int, last: int, limit: float) -> list[Reading]:
    """Return the worker's and the server's milliseconds per job, from when `first` jobs are done until `last` are.

    Raises:
        MeasurementFailed: one of the two waits took longer than `limit` seconds.
    """
    before, after = (_counters(rig, worker, count, limit) for count in (first, last))
    own, server, jobs = (end - start for start, end in zip(before, after, strict=True))
    if not jobs:
        return [Reading(None, note="the jobs ran in one burst")] * 2
    return [Reading(1000 * own / jobs), Reading(1000 * server / jobs or None)]


def finished(rig: Rig) -> int:
    """Return how many counted jobs are done."""
    return sum(1 for record in rig.records.read() if record.end)


def _counters(rig: Rig, worker: Tree, count: int, limit: float) -> tuple[float, float, int]:
    """Wait until `count` jobs are done. Return the worker's and the server's seconds, and the jobs done by now."""
    if not rig.records.wait(lambda: finished(rig) >= count, limit, every=0.02):
        raise MeasurementFailed(f"Fewer than {count} jobs ran in {limit:.0f} s. It said: {worker.output}")
    return worker.cpu_seconds(), rig.server.cpu_seconds(), finished(rig)
