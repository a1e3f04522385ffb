"""Asks the worker of a running job for the job's stack, and waits for it in that worker's status."""

import time

import msgspec
from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.ledger.job_info import JobInfo
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.stack import JobStack

#: Seconds between two readings of the workers' statuses, and that a worker has for its answer.
_PAUSE, _TIMEOUT = 0.1, 10.0


def read_stack(broker: Broker, job: JobInfo) -> JobStack:
    """Return a job's stack, or why there is none."""
    unknown = JobStack(id=job.id, task=job.task)
    if job.is_private:
        return replace(unknown, note="The job is private, so its stack is not shown.")
    if job.status != "running" and not (job.status == "ready" and _may_be_unlisted(broker, job)):
        return replace(unknown, note=f"The job is not running: it is {job.status}.")
    unknown = replace(unknown, worker=job.worker, started=job.started)
    earlier = _answers(broker.ledger.workers(), job.id)
    broker.ledger.ask_for_stack(job.id)
    deadline = time.monotonic() + _TIMEOUT
    while time.monotonic() < deadline:
        time.sleep(_PAUSE)
        for answer in _answers(broker.ledger.workers(), job.id):
            if answer not in earlier:
                return answer
        latest = broker.ledger.find([job.id]).get(job.id)
        if latest is None or (latest.status, latest.attempt) != (job.status, job.attempt):
            return replace(unknown, note="The job's run ended before its stack was taken.")
    if job.status != "running":
        return replace(unknown, note="No worker reports that it runs the job.")
    return replace(unknown, note=f"Its worker did not answer within {_TIMEOUT:g} s. It may be frozen or cut off.")


def _may_be_unlisted(broker: Broker, job: JobInfo) -> bool:
    """Tell whether a job that seems ready may be running: RabbitMQ knows only the jobs that the workers list."""
    return not broker.capabilities.is_ledger_exact and any(
        executor.held > len(executor.running)
        for worker in broker.ledger.workers()
        if job.queue in worker.queues
        for executor in worker.executors
    )


def _answers(workers: list[WorkerInfo], job_id: str) -> list[JobStack]:
    shown = [worker._stacks for worker in workers]  # noqa: SLF001 -- not part of the public interface
    answers = [each[job_id] for each in shown if isinstance(each, dict) and job_id in each]
    return [msgspec.json.decode(answer, type=JobStack) for answer in answers]
