"""The contract for schedules, and the steps that brokers with transactions share.

`tests/conformance/schedules/` holds the contract. The rules themselves are in `dibs.schedules`.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Protocol
lazy import logging

from dibs.errors import BadOption, UsageError
from dibs.ledger.job_info import JobInfo
from dibs.model.message import Message
from dibs.schedules.changes import Change, Table, TickEnded, apply, summarize_error
from dibs.schedules.live_workers import LiveWorkers
from dibs.schedules.planning import decide
from dibs.schedules.records import Definition, Record
from dibs.schedules.registrations import Registration, reconcile, up_since


class ScheduleStore(Protocol):
    """The schedules of one namespace, as `Broker.schedules`. Thread-safe. Every method can raise `BrokerError`."""

    def read(self, name: str | None = None) -> list[Record]:
        """Return all schedules, or the one with this name. This needs no worker and creates nothing."""
        ...

    def members(self) -> list[Registration]:
        """Return the workers that run schedules. One that has died is listed until another worker notices."""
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

    def count_saves(self, job_id: str) -> int:
        """Return how often an unfinished job has changed its checkpoints, as far as that is stored."""
        ...

    def enqueue(self, job: Message) -> str | None:
        """Store a tick's job unless it exists. Return the id that it got, or None if it was merged into another."""
        ...


def follow_registrations(
    table: Table, records: Iterable[Record], registrations: Collection[Registration], now: int
) -> None:
    """Make the declared schedules follow the live workers."""
    before: dict[str, Record | None] = {}
    for change in reconcile(records, registrations, now):
        before.setdefault(change.name, table.get(change.name))
        try:
            apply(table, change)
        except UsageError as error:
            log_refusal(error)
    log_standstills(before, table)


def tick(table: Table, jobs: Jobs, due: Sequence[Record], registrations: Collection[Registration], now: int) -> None:
    """Decide the due ticks of these schedules, and enqueue their jobs."""
    found = jobs.find_jobs([job_id for record in due for job_id in record.unfinished()])
    crew = LiveWorkers(registrations)
    for record in due:
        name = record.name
        for job_id in record.unfinished():  # they may have been cancelled or purged
            if ended := ending_of(name, found[job_id]) if job_id in found else TickEnded(name, job_id, "gone", now):
                apply(table, ended)
            elif _is_stranded(found[job_id], record.definition, crew):
                apply(table, release(name, job_id, found[job_id].queue))
        latest = table.get(name) or record
        saves = sum(jobs.count_saves(each) for each in latest.unfinished() if each in found and found[each].started)
        advance = decide(latest, crew, now=now, up_since=up_since(record, registrations, now), saves=saves)
        for job in apply(table, advance):
            if (stored_id := jobs.enqueue(job)) is None:
                apply(table, TickEnded(name, job.id, "skipped", now))
            elif stored_id != job.id and (current := table.get(name)):
                table[name] = current.with_tick(job.id, other_id=stored_id)
    log_standstills({record.name: record for record in due}, table)


def _is_stranded(job: JobInfo, definition: Definition, crew: LiveWorkers) -> bool:
    if definition.overlap or job.status == "running":  # a worker that is stopping has left the crew
        return False
    return crew.is_stranded(crew.follow(definition), queue=job.queue, task=job.task)


def release(name: str, job_id: str, queue: str) -> TickEnded:
    """Log a stranded job, and return the change after which it holds no tick back. It stays in its queue."""
    text = "no worker can run a schedule's job, so later ticks do not wait for it schedule=%r job=%r queue=%r"
    _log().warning(text, name, job_id, queue)
    return TickEnded(name, job_id, "gone", 0)


def ending_of(name: str, job: JobInfo) -> TickEnded | None:
    """Return the change for a schedule's job if that has ended."""
    match job.status:
        case "done" | "cancelled":
            return TickEnded(name, job.id, job.status, job.ended or 0)
        case "dead":
            return TickEnded(name, job.id, "dead", job.ended or 0, summarize_error(job.reason, job.error))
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
    _log().error("a declared schedule does not run error=%s", error)


def log_standstills(before: Mapping[str, Record | None], table: Table) -> None:
    """Log each of these schedules that has just stopped ticking. The cause is stored, so one worker logs it once."""
    for name, old in before.items():
        if (new := table.get(name)) is None:
            if old is not None and old.definition.is_declared:
                _log().info("a schedule has ended, because no worker declares it schedule=%r", name)
        elif new.is_asleep and (old is None or old.is_active):
            text = "a schedule sleeps, because no worker both declares it and consumes its queue schedule=%r queue=%r"
            _log().warning(text, name, new.queue)
        elif old is None:
            continue
        elif new.stall and new.stall != old.stall:
            _log().warning("a schedule stands still schedule=%r error=%s", name, new.stall)
        elif new.ticks[-1:] != old.ticks[-1:] and new.ticks and new.ticks[-1].status == "missed":
            _log().warning("a schedule missed ticks while no worker ran it schedule=%r", name)


def _log() -> logging.Logger:
    return logging.getLogger("dibs.worker")
