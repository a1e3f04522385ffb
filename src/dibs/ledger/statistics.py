"""The ledger's summary of recent activity: totals by minute, and runs in order. Times are ms since 1970."""

import msgspec

#: The length of a `Minute`, in ms.
MINUTE = 60_000


class Minute(msgspec.Struct, frozen=True, kw_only=True):
    """The statistics of one queue in one minute. They are written once per batch of outcomes, never per job."""

    #: The first ms of the minute.
    start: int
    #: Without the namespace.
    queue: str
    #: Outcomes by kind.
    done: int = 0
    retried: int = 0
    dead: int = 0
    cancelled: int = 0
    #: The number of runs that ended, including snoozes, and their total duration in ms.
    runs: int = 0
    ran: int = 0
    #: The number of first runs among them, their total wait and their longest wait, in ms. A wait starts when the job
    #: is due or, without a due time, when it is enqueued.
    waits: int = 0
    waited: int = 0
    longest: int = 0
    #: The number of ready jobs at the last count in this minute. None if there was no count. Counts that 0.3.0
    #: or earlier stored include the delayed jobs.
    depth: int | None = None


class PastRun(msgspec.Struct, frozen=True, kw_only=True):
    """A finished run, and the job that it belongs to."""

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
    """Finished runs, sorted by their end, latest first."""

    runs: list[PastRun]
    #: From this time on, `runs` is complete. Before it, `runs` has only failed runs.
    whole_since: int


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """The last failure of a job that is dead or has not ended."""

    id: str
    task: str | None
    #: Without the namespace.
    queue: str
    attempt: int
    #: The time of the failure; 0 if unknown.
    at: int
    #: `host:pid` of the worker.
    worker: str | None = None
    #: "dead"; "retry": the job will be retried; "lost": its worker died, and another worker takes it over.
    outcome: str
    #: Why the job is dead: a value of `Reason`.
    reason: str | None = None
    #: Also None for a private job.
    error: str | None = None
    is_private: bool = False
