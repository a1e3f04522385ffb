"""What happened of late, as the ledger sums it up: by the minute, and as runs in order. Times are ms since 1970."""

from __future__ import annotations

import msgspec

#: In ms: what one `Minute` is about.
MINUTE = 60_000


class Minute(msgspec.Struct, frozen=True, kw_only=True):
    """What was recorded of one queue in one minute. Written by the batch of outcomes, never by the job."""

    #: Its first ms.
    start: int
    #: Without the namespace.
    queue: str
    #: Outcomes by kind.
    done: int = 0
    retried: int = 0
    dead: int = 0
    cancelled: int = 0
    #: Runs that ended, and how many ms they took together.
    runs: int = 0
    ran: int = 0
    #: First runs among them that began when the job was due, or was handed over; how many ms those had waited
    #: together, and the longest.
    waits: int = 0
    waited: int = 0
    longest: int = 0
    #: How many jobs waited when somebody counted last in this minute; None: nobody did.
    depth: int | None = None


class PastRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run that is over, with the job that it was of."""

    id: str
    task: str | None
    #: Without the namespace.
    queue: str
    attempt: int
    started: int
    ended: int
    #: `host:pid` of the worker.
    worker: str | None
    #: See `RunInfo.outcome`.
    outcome: str


class PastRuns(msgspec.Struct, frozen=True):
    """Runs that are over, the latest end first."""

    runs: list[PastRun]
    #: From this time on all of them are here; before it, those that failed only.
    whole_since: int


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """How a job failed last that is dead, or is not over yet."""

    id: str
    task: str | None
    #: Without the namespace.
    queue: str
    attempt: int
    #: When; 0: nobody knows.
    at: int
    #: `host:pid` of the worker.
    worker: str | None = None
    #: "dead"; "retry": it is to be tried again; "lost": its worker died, and another one takes it over.
    outcome: str
    #: Of the dead, why: one of `Reason`.
    reason: str | None = None
    #: None where it is private, too.
    error: str | None = None
    is_private: bool = False
