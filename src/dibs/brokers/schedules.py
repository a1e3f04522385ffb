"""The contract for schedules, and the steps that brokers with transactions share.

`tests/conformance/test_schedules.py` holds the contract. The rules themselves are in `dibs.schedules`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Protocol

from dibs.errors import BadOption, UsageError
from dibs.ledger.life import JobInfo
from dibs.model.message import Message
from dibs.schedules.changes import Change, Ended, Table, apply, summarize_error
from dibs.schedules.members import Member, reconcile, up_since
from dibs.schedules.planning import plan
from dibs.schedules.records import Definition, Record


class ScheduleStore(Protocol):
    """The schedules of one namespace, as `Broker.schedules`. Thread-safe. Every method can raise `BrokerError`."""

    def read(self, name: str | None = None) -> list[Record]:
        """Return all schedules, or the one with this name. This needs no worker and creates nothing."""
        ...

    def change(self, changes: Sequence[Change]) -> None:
        """Apply changes in order and store them. This needs no worker.

        Raises:
            UsageError: a change was refused. The others may have been applied.
        """
        ...


class Scheduler(Protocol):
    """One worker's share in running the schedules, from `Consumer.schedule`. Used by the consumer's thread."""

    @property
    def is_caught_up(self) -> bool:
        """Whether the ticks that were due at the worker's start are enqueued. Only a burst worker may ask."""
        ...

    def poll(self) -> float:
        """Do a bounded amount of work, and return the seconds until the next call. Can raise `BrokerError`."""
        ...

    def close(self) -> None:
        """Stop ticking and withdraw the worker's declarations. Safe to call twice."""
        ...


class Jobs(Protocol):
    """A broker's jobs, inside the transaction that changes the schedules."""

    def find_jobs(self, ids: Collection[str]) -> Mapping[str, JobInfo]:
        """Return the known jobs among these."""
        ...

    def enqueue(self, job: Message) -> str | None:
        """Store a tick's job unless it exists. Return the id that it got, or None if it was merged into another."""
        ...


def follow_members(table: Table, records: Iterable[Record], members: Collection[Member], now: int) -> None:
    """Make the declared schedules follow the live workers."""
    for change in reconcile(records, members, now):
        try:
            apply(table, change)
        except UsageError as error:
            log_refusal(error)


def tick(table: Table, jobs: Jobs, due: Sequence[Record], members: Collection[Member], now: int) -> None:
    """Decide the due ticks of these schedules, and enqueue their jobs."""
    found = jobs.find_jobs([job_id for record in due for job_id in record.unfinished()])
    for record in due:
        name = record.name
        for job_id in record.unfinished():  # cancelled, purged, or run by an older version
            if ended := ending_of(name, found[job_id]) if job_id in found else Ended(name, job_id, "gone", now):
                apply(table, ended)
        advance = plan(table.get(name) or record, now=now, up_since=up_since(record, members, now))
        for job in apply(table, advance):
            if (stored_id := jobs.enqueue(job)) is None:
                apply(table, Ended(name, job.id, "skipped", now))
            elif stored_id != job.id and (current := table.get(name)):
                table[name] = current.with_tick(job.id, other_id=stored_id)


def ending_of(name: str, job: JobInfo) -> Ended | None:
    """Return the change for a schedule's job if that has ended."""
    match job.status:
        case "done" | "cancelled":
            return Ended(name, job.id, job.status, job.ended or 0)
        case "dead":
            return Ended(name, job.id, "dead", job.ended or 0, summarize_error(job.reason, job.error))
        case _:
            return None


def check_overlap(definitions: Iterable[Definition]) -> None:
    """Raise `BadOption` for a schedule that cannot work without a ledger."""
    for definition in definitions:
        if not definition.overlap:
            raise BadOption(
                f"Schedule {definition.name!r} needs the ledger to know when its jobs end. Remove ledger=off from "
                "the URL, or allow overlap, as in Every(minutes=5, overlap=True)."
            )


def log_refusal(error: UsageError) -> None:
    """Log that a worker's declaration was refused."""
    import logging  # noqa: PLC0415 -- keeps `import dibs` light

    logging.getLogger("dibs.worker").error("a declared schedule does not run error=%s", error)
