"""The values in which `app.control` describes flows. Times are ms since 1970, and durations are seconds."""

import datetime as dt
from typing import Literal

import msgspec

from dibs.ledger.job_info import JobInfo
from dibs.model.message import to_datetime
from dibs.model.values import Value

FlowStatus = Literal["stalled", "unfinished", "finished"]
#: In the order of a list.
FLOW_STATUSES: tuple[FlowStatus, ...] = ("stalled", "unfinished", "finished")
#: The states of a flow's jobs, in the order of a bar. "enqueued" stands for the three before it.
JOB_STATES = ("done", "cancelled", "dead", "running", "ready", "delayed", "enqueued", "stalled", "pending")
#: The most flows in a list.
MOST_FLOWS = 1000


class FlowBox(msgspec.Struct, Value, frozen=True, kw_only=True):
    """The jobs of one task at the same depth of a flow, or of a folded chain."""

    #: One name, unless the box folds a chain of many tasks.
    tasks: list[str]
    #: From 1. The two differ if the box is folded.
    depth: int
    last_depth: int
    #: The boxes whose jobs it waits for or was fanned out by, as positions in `FlowInfo.boxes`.
    after: list[int]
    #: Those of them that have fanned it out.
    parents: list[int]
    #: The number of its jobs by state, as in `FlowInfo.counts`, and their ids.
    counts: dict[str, int]
    ids: dict[str, list[str]]
    #: Seconds in which at least one of its jobs ran.
    ran: float
    #: Seconds in which none ran, although one had its inputs.
    waited: float
    #: The jobs that both figures leave out, because the ledger has no record of them.
    untimed: int


class FlowInfo(msgspec.Struct, Value, frozen=True, kw_only=True):
    """A flow. In a list of flows, `boxes`, `causes` and `note` are empty."""

    #: The id and the task of its last job, or of the job that began it by fanning out.
    id: str
    task: str
    #: "stalled": a job cannot start until a dead letter is replayed. "finished": all jobs have ended, in any way.
    status: FlowStatus
    #: The number of its jobs by state. "stalled" ones do not count as "dead". Where the ledger was not read, as in a
    #: list, delayed, ready and running jobs count as "enqueued".
    counts: dict[str, int]
    #: When a job was last added, ended or replayed, in ms since 1970.
    changed: int
    #: Ordered by depth.
    boxes: list[FlowBox] = []
    #: At most five dead letters. If other jobs need some of the letters, only those are here.
    causes: list[JobInfo] = []
    #: Why the boxes or their times are missing.
    note: str | None = None

    @property
    def changed_at(self) -> dt.datetime | None:
        """`changed` as an aware datetime."""
        return to_datetime(self.changed)
