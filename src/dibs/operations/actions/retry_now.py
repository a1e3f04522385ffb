"""Ends the delays of jobs: any delay of a job that is named by its id, and only retries among filtered jobs.

A job whose delay has ended may still wait for a pause or a limit. `dibs.operations.reports.waits` finds those.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, cast

from msgspec.structs import replace

from dibs.brokers.contract import Broker
from dibs.errors import BadOption, UsageError
from dibs.ledger.job_info import SelectedJob
from dibs.model.message import now_ms
from dibs.operations.actions import audit
from dibs.operations.batches import in_batches, read_again, require_values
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


def retry(
    broker: Broker,
    ids: Collection[object],
    filters: Mapping[str, Any],
    *,
    is_all: object,
    found: Sequence[SelectedJob] | None = None,
) -> Retries:
    """End the selected jobs' delays, and record it. See `Control.retry`. `found` is an earlier `find_retries`."""
    _check_filters(filters)
    if [bool(ids), bool(filters), is_all is True].count(True) != 1:
        raise BadOption(
            "Pass either job ids, a filter, or all=True for every job that waits for a retry. Nothing was changed."
        )
    if ids:
        targets = sorted(select_ids(ids))
        named = (job for batch in in_batches(targets) for job in broker.ledger.find(batch).values())
        found = list({job.id: SelectedJob.of(job) for job in named}.values())
    else:
        targets = [filters["queue"]] if "queue" in filters else []
        found = find_retries(broker, filters) if found is None else found
    return _end_delays(broker, found, targets, audit.describe_filters(filters))


def find_retries(broker: Broker, filters: Mapping[str, Any], *, refuses_private: bool = False) -> list[SelectedJob]:
    """Return the jobs that match the filters and wait for a retry. See `JobSelection` for `refuses_private`."""
    _check_filters(filters)
    selection = select_jobs(cast("JobFilters", {**filters, "status": "delayed"}))
    found = broker.ledger.unfinished(replace(selection, refuses_private=refuses_private))
    return [job for job in found.jobs if job.attempt > 1]


def _check_filters(filters: Mapping[str, Any]) -> None:
    for name in filters:
        if name not in _FILTERS:
            raise BadOption(f"Unknown filter {name!r}. The filters are {', '.join(_FILTERS)}.")
    require_values(filters)


def start_now(broker: Broker, jobs: Sequence[SelectedJob], filters: JobFilters) -> Retries:
    """End any delay of the jobs that a tool has found with these filters, and record it."""
    targets = sorted({job.queue if filters else job.id for job in jobs})
    return _end_delays(broker, jobs, targets, audit.describe_filters(filters))


def _end_delays(broker: Broker, jobs: Sequence[SelectedJob], targets: list[str], details: str) -> Retries:
    retries = Retries()

    def act() -> int:
        for batch in in_batches(jobs):
            if left := {job.id: job for job in read_again(broker.ledger, batch) if job.status == "delayed"}:
                retries.changed += [left.pop(job_id) for job_id in broker.retry(list(left))]
                retries.delayed += [job for job in left.values() if job.due is None or job.due > now_ms()]
        return len(retries.changed)

    audit.counted(broker, "retry", targets, act, details=details)
    return retries
