"""Reads and changes any number of jobs in batches."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from dibs.errors import BadOption, UsageError
from dibs.ledger.job_info import JobInfo, JobSelection, SelectedJob
from dibs.ledger.ledger import Ledger

#: The jobs of one read or one change. Other threads wait for its connection.
_BATCH = 500


def require_values(filters: Mapping[str, object]) -> None:
    """Raise `BadOption` for an empty filter. An unset variable in the caller's code must never widen a change."""
    for name, value in filters.items():
        if not value:
            raise BadOption(f"{name}={value!r}: a filter must have a value. Nothing was changed.")


def raise_if_gap(gap: str, changed: int) -> None:
    """Raise `UsageError` after an action that could not check all candidates. See `Matches.gap`."""
    if gap:
        done = (
            f"{changed:,} {'job was' if changed == 1 else 'jobs were'} changed" if changed else "Nothing was changed"
        )
        raise UsageError(f"{done}, but other jobs may match too, and could not be checked. {gap}")


def read_batches(ledger: Ledger, selection: JobSelection) -> Iterator[list[JobInfo]]:
    """Yield the pages of a list, which skip a job that fails meanwhile. An action needs `Ledger.unfinished`."""
    page = ledger.jobs(selection, limit=_BATCH)
    yield page.jobs
    while page.next is not None:
        page = ledger.jobs(selection, limit=_BATCH, after=page.next)
        yield page.jobs


def read_stalled(ledger: Ledger, selection: JobSelection) -> list[SelectedJob]:
    """Return the selected jobs that are stalled. They count as dead, but can be cancelled."""
    stalled = replace(selection, statuses=frozenset({"dead"}), reason="dependency")
    return [SelectedJob.of(job) for batch in read_batches(ledger, stalled) for job in batch]


def read_again(ledger: Ledger, jobs: Sequence[SelectedJob]) -> list[SelectedJob]:
    """Return a batch of jobs as they are now. One that is gone is left out, even if a later job has its id."""
    found = ledger.find([job.id for job in jobs]) if jobs else {}
    same = (job for job in jobs if job.id in found and found[job.id].enqueued == job.enqueued)
    return [SelectedJob.of(found[job.id])._replace(id=job.id) for job in same]


def in_batches[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    """Yield the items in their order."""
    for start in range(0, len(items), _BATCH):
        yield items[start : start + _BATCH]
