"""Selects any number of jobs for a change, in batches. Only a few fields of each job stay in memory."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, TypeVar

from dibs.errors import BadOption
from dibs.ledger.job_info import JobInfo, JobSelection, Status
from dibs.ledger.ledger import Ledger

T = TypeVar("T")

#: The jobs of one read or one change. Other threads wait for its connection.
_BATCH = 500


class SelectedJob(NamedTuple):
    """A job as it was when it was selected. The fields are those of `JobInfo`."""

    id: str
    task: str | None
    queue: str
    status: Status
    enqueued: int | None

    @classmethod
    def of(cls, job: JobInfo) -> SelectedJob:
        """Return these fields of a job."""
        return cls(job.id, job.task, job.queue, job.status, job.enqueued)


def require_values(filters: Mapping[str, object]) -> None:
    """Raise `BadOption` for an empty filter. An unset variable in the caller's code must never widen a change."""
    for name, value in filters.items():
        if not value:
            raise BadOption(f"{name}={value!r}: a filter must have a value. Nothing was changed.")


def read_batches(ledger: Ledger, selection: JobSelection) -> Iterator[list[JobInfo]]:
    """Yield all selected jobs, newest first."""
    page = ledger.jobs(selection, limit=_BATCH)
    yield page.jobs
    while page.next is not None:
        page = ledger.jobs(selection, limit=_BATCH, after=page.next)
        yield page.jobs


def in_batches(items: Sequence[T]) -> Iterator[Sequence[T]]:
    """Yield the items in their order."""
    for start in range(0, len(items), _BATCH):
        yield items[start : start + _BATCH]
