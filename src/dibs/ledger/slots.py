"""Finds the running jobs in a worker's snapshot, which also lists the jobs that executors have prefetched."""

from collections.abc import Iterator
from itertools import islice

from dibs.ledger.snapshot import Running, WorkerInfo


def per_executor(worker: WorkerInfo) -> int:
    """Return the slots of one executor. A retired executor is listed beside its replacement."""
    executors = sum(executor.state != "retired" for executor in worker.executors)
    return max(worker.slots // max(executors, 1), 1)


def running(worker: WorkerInfo) -> Iterator[Running]:
    """Yield the jobs in a worker's slots: those that each executor has held longest."""
    each = per_executor(worker)
    return islice((job for executor in worker.executors for job in executor.running[:each]), worker.slots)


def busy(worker: WorkerInfo) -> int:
    """Return the number of busy slots."""
    each = per_executor(worker)
    return min(sum(min(executor.held, each) for executor in worker.executors), worker.slots)


def busy_with(worker: WorkerInfo, queue: str) -> int:
    """Return the slots that run a queue's jobs. If the worker has several queues, only its listed jobs count."""
    return busy(worker) if worker.queues == [queue] else sum(job.queue == queue for job in running(worker))
