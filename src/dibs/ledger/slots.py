"""Which jobs of a worker's snapshot are running. An executor also prefetches short jobs, and those still wait."""

from __future__ import annotations

from collections.abc import Iterator

from dibs.ledger.snapshot import Running, WorkerInfo


def running(worker: WorkerInfo) -> Iterator[Running]:
    """Yield the jobs in a worker's slots: those that each executor has held longest."""
    each = max(worker.slots // max(len(worker.executors), 1), 1)
    for executor in worker.executors:
        yield from executor.running[:each]


def busy(worker: WorkerInfo) -> int:
    """Return the number of busy slots."""
    return min(sum(executor.held for executor in worker.executors), worker.slots)
