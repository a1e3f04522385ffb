"""Finds jobs that the ledger has listed as ready for a long time, but that are neither in a queue nor at a worker.

RabbitMQ drops jobs for a policy and can hold delayed ones back without any notice. AMQP only counts a queue's
messages, so the check compares counts. In doubt it counts too few missing jobs.
"""

import time
from collections.abc import Iterable, Sequence

import msgspec

from dibs.brokers.contract import Broker, QueueInfo
from dibs.ledger.job_info import JobInfo, JobSelection
from dibs.ledger.snapshot import WorkerInfo

#: A job is overdue once it has been ready for this many ms.
_LATE = 60_000
#: The most ready jobs of a queue that are compared, and the seconds that listing those of all queues may take.
_MOST_JOBS, _LONGEST_LISTING = 20_000, 3.0
#: Seconds before the second comparison. Workers report once a second.
_PAUSE = 1.1


class MissingJobs(msgspec.Struct, frozen=True, kw_only=True):
    """The missing jobs of one queue."""

    queue: str
    #: A lower bound of the number of missing jobs.
    count: int
    #: The job that has been ready longest. It is certainly missing if `is_queue_empty`.
    oldest: JobInfo
    is_queue_empty: bool
    #: A worker of the queue reports, so it would have recorded the jobs' runs.
    has_worker: bool


def waits_since(job: JobInfo) -> int:
    """Return the earliest time at which a ready job could have started."""
    return max(job.enqueued or 0, job.due or 0)


def compare(jobs: Iterable[JobInfo], queue: QueueInfo, workers: Sequence[WorkerInfo], now: int) -> MissingJobs | None:
    """Return how many more overdue jobs the ledger has than the queue and its workers can account for."""
    if queue.delayed is not None:
        return None  # this broker counts the ledger's own rows
    serving = [worker for worker in workers if queue.name in worker.queues]
    late = [
        job
        for job in jobs
        if job.status == "ready" and 0 < waits_since(job) < now - _LATE
        # Other programs' consumers record nothing.
        if serving or job.due is not None or (job.task is not None and not queue.consumers)
    ]
    unlisted = sum(each.held - len(each.running) for worker in serving for each in worker.executors)
    count = len(late) - queue.ready - unlisted
    if count <= 0:
        return None
    oldest = min(late, key=waits_since)
    is_empty = not (queue.ready or unlisted)
    return MissingJobs(
        queue=queue.name, count=count, oldest=oldest, is_queue_empty=is_empty, has_worker=bool(serving)
    )


def find_overdue(broker: Broker, names: Sequence[str], now: int) -> list[MissingJobs]:
    """Return the missing jobs of these queues, which are available or deleted. Two comparisons must agree."""
    first = _count_missing(broker, names, now)
    if not first:
        return []
    time.sleep(_PAUSE)
    return _count_missing(broker, [each.queue for each in first], now)


def _count_missing(broker: Broker, names: Sequence[str], now: int) -> list[MissingJobs]:
    """Count before and after reading the ledger, so that a job that moves meanwhile is counted at least once."""
    waited = [name for name, since in broker.ledger.ready_since(names).items() if since < now - _LATE]
    if not waited:
        return []
    before, workers = _count(broker, waited), broker.ledger.workers()
    deadline = time.monotonic() + _LONGEST_LISTING
    paused = {pause.task for pause in broker.paused_tasks()}  # no queue counts the jobs that the leader holds back
    listed = {name: _ready(broker, name, paused, deadline) for name in waited if before[name].ready < _MOST_JOBS}
    after = _count(broker, waited)
    found = (
        compare(jobs, max(before[name], after[name], key=lambda queue: queue.ready), workers, now)
        for name, jobs in sorted(listed.items())
    )
    return [each for each in found if each is not None]


def _count(broker: Broker, names: Sequence[str]) -> dict[str, QueueInfo]:
    deleted = {name: QueueInfo(name=name, ready=0, running=None, delayed=None, dead=0, consumers=0) for name in names}
    return deleted | {queue.name: queue for queue in broker.queues(names)}


def _ready(broker: Broker, name: str, paused: set[str], deadline: float) -> list[JobInfo]:
    selection, jobs, after = JobSelection(statuses=frozenset({"ready"}), queue=name), list[JobInfo](), None
    while len(jobs) < _MOST_JOBS and time.monotonic() < deadline:
        page = broker.ledger.jobs(selection, limit=_MOST_JOBS, after=after)
        if page.no_workers is not None:
            return []  # running jobs are listed as ready
        jobs += [job for job in page.jobs if job.task not in paused]
        if (after := page.next) is None:
            break
    return jobs
