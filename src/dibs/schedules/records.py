"""What every broker stores about a schedule, as immutable values. Times and durations are in ms.

These classes are stored as JSON, so a new field needs a default.
"""

import datetime as dt
import functools
from contextlib import suppress
from typing import Literal

import msgspec
from msgspec.structs import replace

from dibs.errors import BadOption
from dibs.model.headers import ORIGIN, SCHEDULE, TICK, TICK_DISTANCE
from dibs.model.message import Message
from dibs.schedules.rules import EPOCH, MILLISECOND, CatchUp, Cron, Every

#: Per namespace.
MAX_SCHEDULES = 30_000
#: The name and the time must fit into a job id.
NAME_BYTES = 170
#: The limit on the arguments and headers of one schedule.
CALL_BYTES = 16 * 1024
#: A clock that is wrong by more than this is treated as set by mistake. See `Position`.
CLOCK_ERROR = 600_000

TickStatus = Literal["waiting", "running", "done", "dead", "cancelled", "gone", "enqueued", "skipped", "missed"]


class Definition(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A schedule as the user wrote it."""

    name: str
    #: A cron expression and its zone, or an interval.
    times: tuple[str, str] | int
    catch_up: CatchUp = "last"
    overlap: bool = False
    #: The message of every job, without id and times.
    template: Message
    delay: int = 0
    expires: int | None = None
    is_declared: bool = False

    def rule(self) -> Cron | Every:
        """Return the rule. Raises `BadOption` if this machine does not know its zone."""
        return _parse_rule(self.times, self.catch_up, self.overlap)

    def make_job(self, job_id: str, *, tick: int, distance: int, now: int) -> Message:
        """Return the job of a tick whose delay has passed. `distance` is the time until the following tick."""
        headers = {**self.template.headers, SCHEDULE: self.name, TICK: tick, TICK_DISTANCE: distance}
        headers.pop(ORIGIN, None)
        return replace(
            self.template,
            id=job_id,
            headers=headers,
            enqueued=now,
            expires=None if self.expires is None else now + self.expires - self.delay,
        )


class Tick(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """An entry in a schedule's history."""

    time: int
    status: TickStatus
    #: Set if the job's id is not `NAME@TIME`.
    other_id: str | None = None

    def job_id(self, name: str) -> str:
        """Return the id of its job."""
        return self.other_id or tick_id(name, self.time)


class Position(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """Which ticks are decided. A range excludes its start and includes its end.

    If a clock is set a year ahead and corrected, the cursor alone would silence the schedule for that year. The
    cursor may therefore return into `gap`, and later passes over `used`, so no tick is enqueued twice.
    """

    #: All ticks up to this time are decided.
    cursor: int = 0
    #: The last long range that the cursor passed without a job.
    gap: tuple[int, int] | None = None
    #: Ranges that were decided under a wrong clock.
    used: tuple[tuple[int, int], ...] = ()
    #: Ranges in which earlier rules applied, each with its `Definition.times`. The current rule follows the last.
    former: tuple[tuple[int, int, tuple[str, str] | int], ...] = ()

    def skip_to(self, time: int) -> Position:
        """Pass over all ticks up to this time."""
        gap = (self.cursor, time) if time - self.cursor > CLOCK_ERROR else self.gap
        return replace(self, cursor=max(self.cursor, time), gap=gap)

    def end_rule(self, times: tuple[str, str] | int, time: int) -> Position:
        """Let another rule apply after this time, and keep the undecided ticks of the rule with `times`."""
        former = [each for each in self.former[-4:] if each[1] > self.cursor]
        start = former[-1][1] if former else self.cursor
        return replace(self, former=(*former, (start, time, times))) if start < time else self

    @property
    def rewinds_before(self) -> int:
        """The earliest time that the clock can show without causing a rewind."""
        return 0 if self.gap is None else self.gap[1] - CLOCK_ERROR

    def rewind(self, now: int) -> Position:
        """Return into the gap if the clock was set back that far."""
        if self.gap is None or now >= self.rewinds_before:
            return self
        start, end = self.gap
        return Position(start, None, (*self.used[-4:], (end, self.cursor))).skip_to(now)

    def tick_after(self, rule: Cron | Every, time: int) -> int:
        """Return the first tick after `time` that is not in a used range."""
        tick = self._time_after(rule, time)
        for start, end in sorted(self.used):
            if start < tick <= end:
                tick = self._time_after(rule, end)
        return tick

    def _time_after(self, rule: Cron | Every, time: int) -> int:
        for start, end, times in self.former:
            if time < end:
                with suppress(BadOption):  # an unknown zone must not stop the rule that replaced it
                    if (tick := time_after(_parse_rule(times, "last", overlap=False), max(start, time))) <= end:
                        return tick
                time = end
        return time_after(rule, time)


class Record(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A schedule with its state."""

    definition: Definition
    created: int
    position: Position
    #: Changes whenever a decision about a tick could change.
    revision: int = 0
    #: When a worker must plan the next tick; 0 means at once.
    wake: int = 0
    is_paused: bool = False
    #: No worker both declares it and consumes its queue, or `dibs move` is moving it.
    is_asleep: bool = False
    #: Oldest first.
    ticks: tuple[Tick, ...] = ()
    last_success: int | None = None
    #: Why the last job died.
    job_error: str | None = None
    #: Why workers cannot evaluate the rule.
    rule_error: str | None = None
    #: Why its last job cannot be enqueued or started.
    obstacle: str | None = None
    #: Why it keeps skipping its ticks.
    skip_error: str | None = None
    #: See `Advance.saves`, and when a tick last found that number changed.
    saves: int = 0
    last_progress: int = 0

    @classmethod
    def new(cls, definition: Definition, now: int) -> Record:
        """Return a schedule that first ticks after `now`. A declared one sleeps until a worker declares it."""
        position, is_asleep = Position().skip_to(now), definition.is_declared
        return cls(definition=definition, created=now, position=position, revision=now, is_asleep=is_asleep)

    @property
    def name(self) -> str:
        """The schedule's name."""
        return self.definition.name

    @property
    def task(self) -> str:
        """The task of its jobs."""
        return self.definition.template.task or ""

    @property
    def queue(self) -> str:
        """The queue of its jobs."""
        return self.definition.template.queue

    @property
    def is_active(self) -> bool:
        """Whether it ticks."""
        return not (self.is_paused or self.is_asleep)

    @property
    def stall(self) -> str | None:
        """Why it stands still although it is active."""
        return self.rule_error or self.obstacle or self.skip_error

    def is_due(self, now: int) -> bool:
        """Tell whether a worker must plan it now."""
        return not self.position.rewinds_before <= now < self.wake and self.is_active

    def unfinished(self) -> list[str]:
        """Return the ids of its recent jobs that are not known to have ended."""
        return [tick.job_id(self.name) for tick in self.ticks if tick.status == "waiting"]

    def with_tick(self, job_id: str, **fields: str) -> Record:
        """Change the tick of this job, if it is in the history."""
        ticks = list(self.ticks)
        for index in reversed(range(len(ticks))):
            if ticks[index].job_id(self.name) == job_id:
                ticks[index] = replace(ticks[index], **fields)
                return replace(self, ticks=tuple(ticks))
        return self


def times_of(rule: Cron | Every) -> tuple[str, str] | int:
    """Return a rule's value for `Definition.times`."""
    return (rule.expression, rule.zone) if isinstance(rule, Cron) else rule.interval // MILLISECOND


def to_ms(moment: dt.datetime) -> int:
    """Return an aware time as ms since 1970."""
    return (moment - EPOCH) // MILLISECOND


def to_moment(time: int) -> dt.datetime:
    """Return a stored time in UTC, without the rounding of floats."""
    return EPOCH + time * MILLISECOND


def time_after(rule: Cron | Every, time: int) -> int:
    """Return `rule.after` for stored times."""
    return to_ms(rule.after(to_moment(time)))


def tick_id(name: str, time: int) -> str:
    """Return `NAME@TIME`."""
    return f"{name}@{_format_time(time)}"


@functools.lru_cache(256)  # many schedules tick at the same time
def _format_time(time: int) -> str:
    return to_moment(time).isoformat(timespec="milliseconds" if time % 1000 else "seconds").replace("+00:00", "Z")


@functools.lru_cache(1024)
def _parse_rule(times: tuple[str, str] | int, catch_up: CatchUp, overlap: bool) -> Cron | Every:
    if isinstance(times, int):
        return Every(milliseconds=times, catch_up=catch_up, overlap=overlap)
    return Cron(times[0], zone=times[1], catch_up=catch_up, overlap=overlap)
