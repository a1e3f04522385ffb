"""The report that a worker publishes about once a second. Times are ms since 1970."""

import msgspec

from dibs.ledger.job_info import Progress
from dibs.model.values import Value

#: The most jobs of one executor that a report lists.
MOST_RUNNING = 100


class Running(msgspec.Struct, Value, frozen=True, kw_only=True):
    """A job that an executor runs or is about to run."""

    id: str
    task: str | None
    queue: str
    attempt: int
    #: When the executor got it.
    since: int
    progress: Progress | None = None


class ExecutorInfo(msgspec.Struct, Value, frozen=True, kw_only=True):
    """One executor of a worker."""

    pid: int
    started: int
    #: Resident set size; 0 if the system does not report it.
    memory_bytes: int
    #: How many jobs ended in it.
    finished: int
    #: "starting", "ready", "retired" (gets no more jobs) or "quarantine" (runs only jobs suspected of a crash).
    state: str
    #: The longest running first; at most 100 of them.
    running: list[Running] = []
    #: The number of its jobs, including those that `running` omits.
    held: int = 0


class WorkerInfo(msgspec.Struct, Value, frozen=True, kw_only=True):
    """A worker's latest report. Times are ms since 1970."""

    #: `host:pid`, as in the record of a run.
    worker: str
    host: str
    pid: int
    #: The version of dibs.
    version: str
    app: str
    #: The value of `DIBS_RELEASE`. None if it is not set.
    release: str | None = None
    started: int
    #: The time of this report.
    at: int
    #: Without the namespace.
    queues: list[str]
    #: The registered tasks; None if they are unknown.
    tasks: list[str] | None = None
    #: How many jobs it can run at a time. Executors that fail to start do not count.
    slots: int
    #: Each has `pid`, `memory_bytes` and `running`: jobs with `id`, `task`, `queue`, `since` and `progress`.
    executors: list[ExecutorInfo] = []
    #: Outcomes since it started, by kind: "done", "fan-out", "retry", "dead", "cancelled".
    ended: dict[str, int] = {}
    #: Resident set size of the supervisor.
    memory_bytes: int = 0
    #: The worker is stopping and takes no more jobs.
    is_ending: bool = False
    #: Why a part of the worker does not work, by the part's name: "storage", "executors", "schedules" or "gate".
    errors: dict[str, str] = {}
    #: The answers to recent requests for stacks: a `JobStack` as JSON, by the job's id.
    _stacks: dict[str, str] | msgspec.UnsetType = msgspec.UNSET
    #: The ids of the private jobs with a progress note, which only their handles may get. See `conceal_worker`.
    _private: list[str] | msgspec.UnsetType = msgspec.UNSET
    #: Only in the answer to a ping on RabbitMQ. See `Ledger.declared_tags`.
    _tags: list[tuple[str, str]] | msgspec.UnsetType = msgspec.UNSET


def reported_tags(workers: list[WorkerInfo]) -> set[tuple[str, str]]:
    """Return the declared tags in these answers to a ping."""
    return {tag for worker in workers for tag in worker._tags or ()}  # noqa: SLF001 -- of this module


def total_memory(worker: WorkerInfo) -> int:
    """Return the resident bytes of a worker's supervisor and executors."""
    return worker.memory_bytes + sum(executor.memory_bytes for executor in worker.executors)
