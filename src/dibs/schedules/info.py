"""A schedule and its last ticks, as `app.schedules` reports them."""

import datetime as dt
from typing import Literal

import msgspec

from dibs.model.values import Value
from dibs.schedules.records import TickStatus
from dibs.schedules.rules import Cron, Every

ScheduleStatus = Literal["overdue", "failing", "asleep", "paused", "active"]


class TickInfo(msgspec.Struct, Value, frozen=True, kw_only=True):
    """One tick of a schedule, or one call of `schedules.run`."""

    #: The scheduled time, in UTC.
    at: dt.datetime
    #: "waiting", "running", "done", "dead" or "cancelled" for its job, or "gone" if purged, moved or stranded.
    #: "skipped" if the previous job was unfinished. "missed" for the last of the ticks that catch-up left out.
    #: "enqueued" with `ledger=off`, where outcomes are unknown.
    status: TickStatus
    #: None if the tick was skipped or missed.
    job_id: str | None
    is_manual: bool = False


class ScheduleInfo(msgspec.Struct, Value, frozen=True, kw_only=True):
    """A schedule at one moment."""

    name: str
    #: None if this machine does not know the rule's time zone.
    rule: Cron | Every | None
    zone: str
    task: str
    queue: str
    #: The arguments as JSON; None for a private task.
    body: bytes | None
    #: Seconds from each tick until its job is enqueued.
    delay: float
    #: False if it was added with `put`.
    is_declared: bool
    is_paused: bool
    #: No worker that declares it consumes its queue. This is only updated while some worker runs.
    is_asleep: bool
    created_at: dt.datetime
    #: The first tick that no worker has handled, in the rule's zone. It is in the past if the schedule is overdue.
    #: None if the schedule is paused or `rule` is None.
    next_at: dt.datetime | None
    #: When one of its jobs was last done.
    last_success_at: dt.datetime | None
    #: Why the schedule is failing: it keeps skipping, its jobs fail or cannot run, or its rule or call is invalid.
    error: str | None
    #: The last ten ticks, and older ones with unfinished jobs. Newest first.
    ticks: list[TickInfo]
    #: "paused", "overdue" (a tick is ten seconds late), "failing" (see `error`), "asleep" or "active".
    status: ScheduleStatus = "active"
