"""The values in which the ledger describes a job. Times are ms since 1970."""

import datetime as dt
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Literal, NamedTuple

import msgspec

from dibs.errors import BadOption
from dibs.model.headers import JOURNAL, STEPS
from dibs.model.message import Delivery, to_datetime
from dibs.model.selection import TagFilter
from dibs.model.values import Value
from dibs.outcome import Run
lazy from dibs.model import tracebacks
lazy from dibs.model.error_groups import kind_of

#: The state of a job. It is "pending" while it waits for other jobs of its flow.
Status = Literal["pending", "delayed", "ready", "running", "done", "dead", "cancelled"]
#: All states, in the order of a job's life.
STATUSES: tuple[Status, ...] = ("pending", "delayed", "ready", "running", "done", "dead", "cancelled")
ENDED: frozenset[Status] = frozenset({"done", "dead", "cancelled"})
UNFINISHED: frozenset[Status] = frozenset(STATUSES) - ENDED

#: How much of a job is read: the fields of a list, all but a result of over 1 MiB, or all.
Depth = Literal["summary", "details", "whole"]

#: Stored in place of a private job's result.
PRIVATE_NOTE = "The job is private: neither its arguments nor its result are kept."

#: The largest body, in bytes, that is kept for a done job: the ledger holds a day's jobs. RabbitMQ's ledger never
#: stores a larger body, even before the job is done, because the message itself has it.
BODY_BYTES = 16 * 1024


def body_note(size: int) -> str:
    """Return the note that is shown in place of a body of `size` bytes."""
    return f"The body has {size} bytes; the ledger keeps at most {BODY_BYTES}."


class Progress(msgspec.Struct, Value, frozen=True):
    """The progress that a job has reported. `dict(progress)` has its fields."""

    done: float
    #: None if the total is unknown.
    total: float | None = None
    note: str = ""

    def __iter__(self) -> Iterator[tuple[str, float | str | None]]:
        """Yield each field's name and value."""
        return iter(msgspec.structs.asdict(self).items())


class Note(msgspec.Struct, frozen=True):
    """An update from a running job."""

    #: None if unchanged.
    progress: Progress | None = None
    #: The job's last log lines: all that the ledger must keep. None if unchanged.
    log: list[str] | None = None
    #: A run that was cut off and has no outcome. It is added to the job's history and costs no attempt.
    interrupted: Run | None = None
    #: The job's new header `CHECKPOINT`, which the delivery's message has too. None if unchanged.
    checkpoint: str | None = None
    #: The next entries of the job's journal, in a note without anything else.
    entries: list[bytes] | None = None
    #: They are the job's first. The delivery's message has the header `JOURNAL` from now on.
    starts_journal: bool = False


class StepNote(Note, frozen=True, kw_only=True):
    """Entries that end with a step, which waits for them. The delivery's message has the new header `STEPS`."""

    #: The run's first step. The header must then outlast the run, because it shows that the job has advanced.
    is_first: bool
    #: Called at least once, on any thread, when the entries are stored or refused.
    on_stored: Callable[[], object] = lambda: None


def note_entries(delivery: Delivery, entries: list[bytes]) -> tuple[Delivery, Note]:
    """Return the note for a run's next entries, and the delivery that stands for the run from then on."""
    if JOURNAL in delivery.message.headers:
        return delivery, Note(entries=entries)
    return _with_header(delivery, JOURNAL, 0), Note(entries=entries, starts_journal=True)


def note_step(delivery: Delivery, entries: list[bytes], header: str, **fields: Any) -> tuple[Delivery, Note]:
    """Do as `note_entries` for a `StepNote` with these further fields."""
    delivery, note = note_entries(delivery, entries)
    step = StepNote(entries=entries, starts_journal=note.starts_journal, **fields)
    return _with_header(delivery, STEPS, header), step


def _with_header(delivery: Delivery, name: str, value: object) -> Delivery:
    marked = msgspec.structs.replace(delivery.message, headers={**delivery.message.headers, name: value})
    return msgspec.structs.replace(delivery, message=marked)


class StepInfo(msgspec.Struct, Value, frozen=True, kw_only=True):
    """One saved call of a step. Integer times are ms since 1970."""

    name: str
    started: int
    ended: int
    #: The size of its result as JSON.
    result_bytes: int

    @property
    def started_at(self) -> dt.datetime:
        """`started` as an aware datetime."""
        return to_datetime(self.started)

    @property
    def ended_at(self) -> dt.datetime:
        """`ended` as an aware datetime."""
        return to_datetime(self.ended)


class RunInfo(msgspec.Struct, Value, frozen=True, kw_only=True):
    """One finished run of a job. Integer times are ms since 1970."""

    attempt: int
    started: int | None
    ended: int | None
    #: `host:pid` of the worker.
    worker: str | None
    #: "done", "retry", "dead" or "cancelled". "lost" if the worker died. "interrupted" if the worker stopped, or if
    #: the executor died while it ran several jobs. "fan-out" if the task returned the outputs of other jobs.
    outcome: str
    #: The error with its traceback, if the run failed.
    error: str | None = None

    @property
    def started_at(self) -> dt.datetime | None:
        """`started` as an aware datetime."""
        return to_datetime(self.started)

    @property
    def ended_at(self) -> dt.datetime | None:
        """`ended` as an aware datetime."""
        return to_datetime(self.ended)

    @property
    def error_class(self) -> str | None:
        """The full path of the exception's class, such as `shop.errors.OutOfStock`. None without an exception."""
        return tracebacks.error_class(self.error)


class JobInfo(msgspec.Struct, Value, frozen=True, kw_only=True):
    """The ledger's record of a job. Integer times are ms since 1970.

    In a list of jobs, `body`, `headers`, `result`, `note`, `cancel_asked`, `runs`, `log`, `checkpoints`, `snoozes`,
    `snooze_reason` and `steps` are empty.
    """

    id: str
    #: None for a raw message.
    task: str | None
    #: Without the namespace.
    queue: str
    status: Status
    priority: int
    #: The number of the current or next run, from 1. For a job that has ended, that of the last run.
    attempt: int
    crashes: int = 0
    #: None if another program sent the message without a time.
    enqueued: int | None = None
    #: The job does not start before this time.
    due: int | None = None
    expires: int | None = None
    #: The start of the current or last run.
    started: int | None = None
    #: When the job became done, dead or cancelled.
    ended: int | None = None
    #: `host:pid` of the worker of the current or last run.
    worker: str | None = None
    #: Why the job is dead, such as "failed", "crashed" or "expired".
    reason: str | None = None
    #: The last error, with its traceback.
    error: str | None = None
    progress: Progress | None = None
    is_private: bool = False
    #: Empty for a private job.
    tags: dict[str, str] = {}
    #: The arguments as JSON, or the body of a raw message. None if private or not kept.
    body: bytes | None = None
    #: Empty for a private job and for a raw message. RabbitMQ's ledger keeps up to 16 KiB of them.
    headers: dict[str, Any] = {}
    #: The result as JSON, if there is one.
    result: bytes | None = None
    #: Why the result or the body is not kept.
    note: str | None = None
    #: When a cancellation was requested that is still pending.
    cancel_asked: int | None = None
    #: Finished runs, oldest first, including those before a replay.
    runs: list[RunInfo] = []
    #: The last lines that the job logged.
    log: list[str] = []
    #: The last stored value of each checkpoint, as untyped JSON by parameter. Empty if private, done or cancelled.
    checkpoints: dict[str, Any] = {}
    #: How often the job has snoozed since it was enqueued or replayed.
    snoozes: int = 0
    #: The reason of the last snooze, which may be "". None if it has not snoozed, or has been retried since.
    snooze_reason: str | None = None
    #: The saved steps, in the order of their starts. Empty for a private job.
    steps: list[StepInfo] = []

    @property
    def enqueued_at(self) -> dt.datetime | None:
        """`enqueued` as an aware datetime."""
        return to_datetime(self.enqueued)

    @property
    def due_at(self) -> dt.datetime | None:
        """`due` as an aware datetime."""
        return to_datetime(self.due)

    @property
    def expires_at(self) -> dt.datetime | None:
        """`expires` as an aware datetime."""
        return to_datetime(self.expires)

    @property
    def started_at(self) -> dt.datetime | None:
        """`started` as an aware datetime."""
        return to_datetime(self.started)

    @property
    def ended_at(self) -> dt.datetime | None:
        """`ended` as an aware datetime."""
        return to_datetime(self.ended)

    @property
    def error_class(self) -> str | None:
        """The full path of the exception's class, such as `shop.errors.OutOfStock`. None without an exception."""
        return tracebacks.error_class(self.error)

    @property
    def error_group(self) -> str | None:
        """The id of the group of its last failure. None unless it is a dead letter, or has failed and not ended."""
        if self.status == "dead":
            return None if self.reason == "dependency" else kind_of(self.task, self.reason or "", self.error).id
        has_failed = self.attempt > 1 or self.crashes > 0
        return kind_of(self.task, None, self.error).id if has_failed and self.status not in ENDED else None


class Ending(msgspec.Struct, frozen=True, kw_only=True):
    """How a job ended, as reported to the callers that wait for it."""

    #: "forgotten": the job has ended, and no record of it is kept.
    status: Literal["done", "dead", "cancelled", "forgotten"]
    result: bytes | None = None
    note: str | None = None
    reason: str | None = None
    error: str | None = None
    #: The task of a job that is done, if the same read had it.
    task: str | None = None
    #: The result was left out, because its size would hold up other callers. No `Ledger` returns such an ending.
    is_cut: bool = False


class JobSelection(msgspec.Struct, frozen=True, kw_only=True):
    """A filter for jobs. A job must match every field that is set."""

    statuses: frozenset[Status] | None = None
    queue: str | None = None
    task: str | None = None
    #: Matches dead jobs only.
    reason: str | None = None
    #: Leaves out the jobs that are dead only because an input is. They are not dead letters.
    skips_stalled: bool = False
    #: See `JobInfo.error_group`.
    error: str | None = None
    #: Enqueued, started or ended at this time or later.
    since: int | None = None
    #: And before this time.
    until: int | None = None
    tags: tuple[TagFilter, ...] = ()
    ids: frozenset[str] | None = None
    #: Only with `tags`: the jobs of these tasks count as private, although they may lack the mark.
    private_tasks: frozenset[str] = frozenset()
    #: `tags` match a private job only in `Ledger.unfinished`. With this, it raises `UsageError` for one instead.
    refuses_private: bool = False


class SelectedJob(NamedTuple):
    """A job as it was when an action selected it. The fields are those of `JobInfo`."""

    id: str
    task: str | None
    queue: str
    status: Status
    enqueued: int | None
    attempt: int
    #: Meaningless for a pending job.
    due: int | None
    started: int | None
    is_private: bool

    @classmethod
    def of(cls, job: JobInfo) -> SelectedJob:
        """Return these fields of a job."""
        return cls(*(getattr(job, name) for name in cls._fields))


class Matches(NamedTuple):
    """The jobs that an action has selected."""

    #: The last enqueued first.
    jobs: list[SelectedJob]
    #: Says which candidates could not be checked. Empty if all were.
    gap: str = ""


#: A job's position, id, task, headers as JSON, and body. The body is empty if it exceeds `BODY_BYTES` or was not
#: recorded. It is None for a private job, a raw message and a skipped task.
StoredCall = tuple[int, str, str, str | None, bytes | None]


class Calls(NamedTuple):
    """One batch of `Ledger.calls`."""

    calls: list[StoredCall]
    #: The position before which the next batch starts. None after the last batch.
    next: int | None


class Backlog(msgspec.Struct, frozen=True):
    """The number of jobs that have not ended and are not known to be running."""

    #: By queue and task; the task of a raw message is None.
    counts: dict[tuple[str, str | None], int]
    #: Counting timed out, so the counts are incomplete.
    is_cut: bool = False


class JobCounts(NamedTuple):
    """The number of selected jobs in each status."""

    numbers: Counter[Status]
    #: Counting stopped early for these, so there may be more.
    cut: frozenset[Status] = frozenset()

    def plus(self, other: JobCounts) -> JobCounts:
        """Return the counts of two selections that share no job."""
        return JobCounts(self.numbers + other.numbers, self.cut | other.cut)


class Page(msgspec.Struct, Value, frozen=True):
    """One page of a list of jobs."""

    #: Newest first.
    jobs: list[JobInfo]
    #: Pass this as `after=` for the next page, which may be empty. None at the end of the list.
    next: str | None
    #: The search timed out before the page was full.
    is_cut: bool = False
    #: Why the workers could not be asked (RabbitMQ). Running jobs are then listed as ready.
    no_workers: str | None = None


def read_cursor(after: object) -> int:
    """Return the position in a page's `next`, or raise `BadOption`."""
    if isinstance(after, str) and after.isascii() and after.isdecimal() and len(after) < 20 and int(after) < 2**63:
        return int(after)
    raise BadOption(f"after={after!r:.40}: invalid cursor. Pass `next` of the previous page unchanged.")
