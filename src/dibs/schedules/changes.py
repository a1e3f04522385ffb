"""Every change of a stored schedule, as a value.

SQLite applies a change in a write transaction. On RabbitMQ, every reader of a log applies the same changes in the
same order, so applying must not depend on a clock or on time zone data.
"""

from collections.abc import Collection, Iterable
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from dibs.errors import BadName, BadOption, UnknownSchedule
from dibs.model.body import as_written, is_same_call
from dibs.model.headers import DJANGO_KEYWORDS, KEYWORDS
from dibs.model.message import Message, without_headers
from dibs.model.tracebacks import raised_in
from dibs.schedules.records import MAX_SCHEDULES, Definition, Position, Record, Tick, TickStatus, tick_id
from dibs.schedules.stalls import find_skipping
from dibs.text.spelling import describe_unknown

#: The number of ticks that a schedule remembers. As many older ones stay while their jobs are unfinished.
HISTORY = 10
_ERROR_CHARACTERS = 300


class Table(Protocol):
    """The schedules of one namespace by name. A dict is one."""

    def get(self, name: str, /) -> Record | None: ...
    def __setitem__(self, name: str, record: Record, /) -> None: ...
    def __delitem__(self, name: str, /) -> None: ...
    def __len__(self) -> int: ...


class _Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    name: str


class Put(_Change, frozen=True, tag="put"):
    """Add a schedule or replace its definition."""

    definition: Definition
    at: int

    def change(self, record: Record | None) -> Record:
        """Keep the pause and the history, and the next time if the rule has the same times."""
        new = self.definition
        record = record or Record.new(new, self.at)
        old = record.definition
        if old.is_declared and not new.is_declared:
            raise declared_error(self.name)
        position = record.position
        if old.times != new.times:  # a tick that falls into a deployment must still run
            position = position.end_rule(old.times, self.at) if new.is_declared else position.skip_to(self.at)
        if not _is_same_job(old.template, new.template):
            record = replace(record, job_error=None, obstacle=None)
        return _revise(record, definition=new, position=position, is_asleep=False)


class Restore(_Change, frozen=True, tag="restore"):
    """Add a schedule with its state. If it exists, add the pause and the ticks that are newer."""

    record: Record

    def change(self, record: Record | None) -> Record:
        """Keep an existing definition."""
        other = self.record
        if record is None:
            return _revise(other, is_asleep=other.definition.is_declared)
        newer = max(record, other, key=lambda each: each.ticks[-1].time if each.ticks else -1)
        is_same = newer.definition.times == record.definition.times
        return _revise(
            record,
            position=newer.position if is_same else record.position.skip_to(newer.position.cursor),
            is_paused=record.is_paused or other.is_paused,
            ticks=newer.ticks,
            last_success=newer.last_success or record.last_success or other.last_success,
            job_error=newer.job_error,
        )


class Remove(_Change, frozen=True, tag="remove"):
    """Delete a schedule. A declared one must be asleep."""

    def change(self, record: Record | None) -> None:
        """Return None, which deletes it."""
        if record is None:
            raise unknown_error(self.name)
        if record.definition.is_declared and not record.is_asleep:
            raise declared_error(self.name)


class SetPaused(_Change, frozen=True, tag="pause"):
    """Pause or resume a schedule."""

    is_paused: bool
    at: int

    def change(self, record: Record | None) -> Record:
        """Pass over the ticks of a pause that ends."""
        if record is None:
            raise unknown_error(self.name)
        position = record.position.skip_to(self.at) if record.is_paused else record.position
        return _revise(record, is_paused=self.is_paused, position=position)


class Sleep(_Change, frozen=True, tag="sleep"):
    """Stop or continue ticking. Unlike a pause, sleep counts as downtime."""

    is_asleep: bool

    def change(self, record: Record | None) -> Record | None:
        """Keep the next time."""
        return record and _revise(record, is_asleep=self.is_asleep)


class Advance(_Change, frozen=True, tag="advance"):
    """A worker's decision about the ticks that are due."""

    revision: int
    at: int
    position: Position
    wake: int
    #: The ticks that get no job.
    dropped: tuple[Tick, ...] = ()
    #: The others, each with the distance to the following tick.
    ticks: tuple[tuple[int, int], ...] = ()
    rule_error: str | None = None
    obstacle: str | None = None
    #: Replaces the definition, after its task's options have changed.
    definition: Definition | None = None
    #: How often its unfinished jobs have saved; 0 if that is not known.
    saves: int = 0

    def change(self, record: Record | None) -> Record | None:
        """Change nothing if the schedule has changed since the decision."""
        if record is None or record.revision != self.revision:
            return record
        ticks = _trim((*record.ticks, *self.dropped, *(Tick(time, "waiting") for time, _ in self.ticks)))
        record = replace(record, definition=self.definition or record.definition, ticks=ticks, obstacle=self.obstacle)
        if self.saves not in (0, record.saves):
            record = replace(record, saves=self.saves, last_progress=self.at, skip_error=None)
        if self.dropped and not self.ticks:
            record = replace(record, skip_error=find_skipping(record) or record.skip_error)
        elif record.definition.overlap and not any(tick.status == "skipped" for tick in ticks[-2:]):
            record = replace(record, skip_error=None)  # the job that made it skip may never end
        return _revise(record, position=self.position, wake=self.wake, rule_error=self.rule_error)

    def jobs(self, definition: Definition) -> list[Message]:
        """Return the jobs to enqueue."""
        return [
            definition.make_job(tick_id(self.name, time), tick=time, distance=distance, now=self.at)
            for time, distance in self.ticks
        ]


class Ran(_Change, frozen=True, tag="ran"):
    """A job of the schedule is about to be enqueued by hand."""

    job_id: str
    at: int

    def change(self, record: Record | None) -> Record | None:
        """Add it to the history."""
        return record and _revise(record, ticks=_trim((*record.ticks, Tick(self.at, "waiting", self.job_id))))


class TickEnded(_Change, frozen=True, tag="ended"):
    """A job of the schedule has ended."""

    job_id: str
    status: TickStatus
    at: int
    error: str | None = None

    def change(self, record: Record | None) -> Record | None:
        """Record the outcome, even if the tick is no longer in the history."""
        if record is None:
            return None
        record = record.with_tick(self.job_id, status=self.status)
        if self.status == "skipped":
            return replace(record, skip_error=find_skipping(record))
        if self.status in {"running", "done", "dead"}:
            record = replace(record, obstacle=None)
        if self.status not in {"waiting", "running"}:
            record = replace(record, skip_error=None)
        if self.status == "done":
            return replace(record, last_success=self.at, job_error=None)
        return replace(record, job_error=self.error or record.job_error)


Change = Put | Restore | Remove | SetPaused | Sleep | Advance | Ran | TickEnded


def apply(table: Table, change: Change) -> list[Message]:
    """Apply a change, and return the jobs that the caller must enqueue with it.

    Raises:
        UsageError: the change is refused, and the table is unchanged.
    """
    before = table.get(change.name)
    after = change.change(before)
    if after is before:
        return []
    if after is None:
        del table[change.name]
        return []
    if before is None:
        check_count(change.name, len(table))
    table[change.name] = after
    return change.jobs(after.definition) if isinstance(change, Advance) else []


def amend(record: Record, *, obstacle: str | None = None, definition: Definition | None = None) -> Advance:
    """Return a change that decides no tick, and has no effect if the schedule has changed meanwhile."""
    unchanged = Advance(record.name, record.revision, 0, record.position, record.wake, rule_error=record.rule_error)
    return replace(unchanged, obstacle=obstacle or record.obstacle, definition=definition)


def summarize_error(reason: str | None, error: str | None) -> str:
    """Return one line about a failed job. Pass no error for a private job."""
    text = ": ".join(part for part in (reason or "failed", *raised_in(error or "")) if part)
    return " ".join(text.split())[:_ERROR_CHARACTERS]


def check_count(name: str, existing: int) -> None:
    """Raise `BadOption` if there is no room for another schedule."""
    if existing >= MAX_SCHEDULES:
        raise BadOption(
            f"Cannot add schedule {name!r}: a namespace can have at most {MAX_SCHEDULES:,} schedules. Remove some, "
            "or let one schedule enqueue the jobs of many."
        )


def declared_error(name: str) -> BadName:
    """Return the error for replacing or removing a declared schedule."""
    return BadName(f"Schedule {name!r} is declared in the code. Change or remove it there, or pause it.")


def unknown_error(name: str, known: Collection[str] = ()) -> UnknownSchedule:
    """Return the error for a name that no schedule has, with the nearest of the known names."""
    return UnknownSchedule(describe_unknown("schedule", name, known))


def _is_same_job(old: Message, new: Message) -> bool:
    """Compare two templates. One that 0.4.0 or earlier stored lacks the names of its keywords."""
    first, second = (without_headers(replace(each, body=b""), KEYWORDS, DJANGO_KEYWORDS) for each in (old, new))
    return first == second and is_same_call(as_written(old.body, old.headers), as_written(new.body, new.headers))


def _revise(record: Record, *, wake: int = 0, **fields: Any) -> Record:
    return replace(record, revision=record.revision + 1, wake=wake, **fields)


def _trim(ticks: Iterable[Tick]) -> tuple[Tick, ...]:
    listed = list(ticks)
    unfinished = [tick for tick in listed[:-HISTORY] if tick.status == "waiting"]
    return (*unfinished[-HISTORY:], *listed[-HISTORY:])
