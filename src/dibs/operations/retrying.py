"""Ends the delays of jobs: any delay of a job that is named by its id, and only retries among filtered jobs.

A job whose delay has ended may still wait for a pause or a limit. `dibs.operations.waits` finds those.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, cast

from dibs.brokers.contract import Broker
from dibs.errors import BadOption, UsageError
from dibs.ledger.job_info import JobInfo
from dibs.model.message import now_ms
from dibs.operations import audit
from dibs.operations.batches import SelectedJob, in_batches, read_batches, require_values
from dibs.operations.search import JobFilters, select_ids, select_jobs

_FILTERS = ("queue", "task", "tags", "error")


class Retries:
    """The outcome of a retry."""

    def __init__(self) -> None:
        self.changed: list[SelectedJob] = []
        #: The jobs that the broker left delayed.
        self.delayed: list[SelectedJob] = []

    def raise_if_refused(self, broker: Broker) -> None:
        """Raise `UsageError` if a job stays delayed because the broker cannot reach it."""
        if self.delayed and not broker.capabilities.counts_held:
            total = len(self.delayed) + len(self.changed)
            raise UsageError(
                f"RabbitMQ cannot take a job out of its delay queues, so {len(self.delayed):,} of {total:,} stayed "
                "delayed. To run such a job now, cancel it and enqueue it again."
            )


def retry(broker: Broker, ids: Collection[object], filters: Mapping[str, Any], *, is_all: object) -> Retries:
    """End the selected jobs' delays, and record it. See `Control.retry`."""
    for name in filters:
        if name not in _FILTERS:
            raise BadOption(f"Unknown filter {name!r}. The filters are {', '.join(_FILTERS)}.")
    require_values(filters)
    if [bool(ids), bool(filters), is_all is True].count(True) != 1:
        raise BadOption(
            "Pass either job ids, a filter, or all=True for every job that waits for a retry. Nothing was changed."
        )
    batches: Iterator[list[JobInfo]]
    if ids:
        targets = sorted(select_ids(ids))
        batches = (list(broker.ledger.find(batch).values()) for batch in in_batches(targets))
    else:
        selection = select_jobs(cast("JobFilters", {**filters, "status": "delayed"}))
        targets = [filters["queue"]] if "queue" in filters else []
        # Newest first, so a job that fails again meanwhile is not met again.
        batches = ([job for job in batch if job.attempt > 1] for batch in read_batches(broker.ledger, selection))
    retries, details = Retries(), audit.describe_filters(filters)
    audit.counted(broker, "retry", targets, lambda: _end_delays(broker, batches, retries), details=details)
    return retries


def start_now(broker: Broker, jobs: Iterable[JobInfo], filters: JobFilters) -> Retries:
    """End any delay of the jobs that a tool has found with these filters, and record it."""
    queues = {job.id: job.queue for job in jobs}
    batches = (list(broker.ledger.find(batch).values()) for batch in in_batches(list(queues)))
    retries, details = Retries(), audit.describe_filters(filters)
    targets = sorted(set(queues.values()) if filters else queues)
    audit.counted(broker, "retry", targets, lambda: _end_delays(broker, batches, retries), details=details)
    return retries


def _end_delays(broker: Broker, batches: Iterable[list[JobInfo]], retries: Retries) -> int:
    for batch in batches:
        jobs = {job.id: job for job in batch if job.status == "delayed"}
        if jobs:
            retries.changed += [SelectedJob.of(jobs.pop(job_id)) for job_id in broker.retry(list(jobs))]
            retries.delayed += [SelectedJob.of(job) for job in jobs.values() if job.due is None or job.due > now_ms()]
    return len(retries.changed)
