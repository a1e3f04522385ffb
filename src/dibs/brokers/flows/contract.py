"""What a broker tells about flows, as `Broker.flows`."""

from collections.abc import Collection
from typing import Literal, Protocol

import msgspec

from dibs.brokers.flows.rules import State
from dibs.ledger.flow_info import FlowInfo, FlowStatus
from dibs.ledger.job_info import Status

#: What an operator does to jobs or dead letters.
Change = Literal["cancel", "purge", "drop", "replay"]

#: The most jobs that `Neighbours` lists.
MOST_LISTED = 20
#: The most causes that `FlowSummary` and `FlowInfo` list.
MOST_CAUSES = 5


class LinkedJob(msgspec.Struct, frozen=True):
    """A member of a flow. Its status is "ready" from its release to its end; the ledger knows whether it runs."""

    id: str
    task: str
    status: Status


class Count(msgspec.Struct, frozen=True):
    """The number of jobs with one task and status."""

    task: str
    status: Status
    jobs: int


class Neighbours(msgspec.Struct, frozen=True):
    """The jobs that one job waits for, or that wait for it."""

    #: Of all of them, sorted by task and status.
    counts: list[Count] = []
    #: At most `MOST_LISTED`: the dead ones, then the cancelled, the unfinished and the done ones.
    first: list[LinkedJob] = []

    @property
    def total(self) -> int:
        """The number of jobs."""
        return sum(count.jobs for count in self.counts)


class Cause(msgspec.Struct, frozen=True):
    """The dead letter because of which a job is stalled."""

    id: str
    task: str
    #: The reason and a short error, as in "failed: KeyError: 'a'".
    detail: str

    @property
    def error(self) -> str:
        """The error of a job that is stalled by this letter."""
        return f"It depends on job {self.id} ({self.task}), which is dead: {self.detail}"


class Links(msgspec.Struct, frozen=True, kw_only=True):
    """The place of a job in its flow."""

    flow: str
    waits_for: Neighbours = Neighbours()
    needed_by: Neighbours = Neighbours()
    #: None unless the job is stalled.
    cause: Cause | None = None
    #: The flow has an unfinished or stalled job.
    is_open: bool = False


class FlowSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The flows of a namespace."""

    #: The flows that have a job which has not ended, and the number of such jobs.
    unfinished_flows: int = 0
    unfinished_jobs: int = 0
    #: Those of the unfinished jobs that wait for inputs.
    pending_jobs: int = 0
    #: The flows in which a job needs a dead letter. It is stalled, or held up while it waits for other inputs too.
    stalled_flows: int = 0
    stalled_jobs: int = 0
    held_up_jobs: int = 0
    #: At most `MOST_CAUSES`, from different flows.
    causes: list[Cause] = []
    #: RabbitMQ only: the messages in the log that no leader has read, and whether a leader reads it.
    unread: int = 0
    has_reader: bool = True


class Member(msgspec.Struct, array_like=True, gc=False):
    """A job of a flow with its edges. See `Step`."""

    job: str
    task: str
    state: State
    changed: int
    #: Ids, one on each line. Those of a job that has fanned out are its children.
    inputs: str | None
    #: Likewise: the job itself and its former inputs, if it has fanned out.
    origin: str | None


class Flows(Protocol):
    """Thread-safe. On RabbitMQ the gate's leader answers, and a `BrokerError` says so if there is none."""

    def links(self, job_id: str) -> Links | None:
        """Return the job's inputs and dependents. None if it is in no flow, or its finished flow is forgotten."""
        ...

    def awaited(self, job_id: str) -> list[tuple[str, str]]:
        """Return each queue and task of the released jobs that a pending job waits for, directly or not. Sorted."""
        ...

    def reach(self, change: Change, ids: Collection[str]) -> int:
        """Count the other jobs that a cancel, purge or drop of these would cancel, or that a replay would revive.

        It changes nothing. Each job counts once, also if it will be cancelled only when its other inputs have ended.
        """
        ...

    def reach_of_purge(self, queue: str, states: Collection[Literal["ready", "delayed"]]) -> int:
        """Count the jobs that purges of these states would cancel because they need a purged one."""
        ...

    def newest(self, status: FlowStatus | None, most: int) -> list[FlowInfo]:
        """List flows as `Control.flows` does.

        Held, with `whole`, by `tests/conformance/flows/test_flow_reports.py`.
        """
        ...

    def whole(self, job_id: str, most: int) -> tuple[FlowInfo, list[Member]] | None:
        """Return the flow with this id or job, without boxes, and its members unless it has more than `most`."""
        ...

    def summary(self, *, is_thorough: bool = False) -> FlowSummary:
        """Count the flows that have not finished.

        With `is_thorough`, the stalled flows include those without a stalled job yet. That may read every member.
        """
        ...
