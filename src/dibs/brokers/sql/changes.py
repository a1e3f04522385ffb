"""What a transaction has done to jobs, as values."""

import sys
from collections.abc import Collection, Mapping
from typing import Any, Literal

import msgspec

from dibs.brokers.tables.ledger.queue_stats import Begun
from dibs.model.message import Message

#: As the most workers to wake or jobs to change: no limit.
ALL = sys.maxsize

#: "purged": the job was deleted while it waited. "moved": it goes on in another broker.
EndStatus = Literal["done", "dead", "cancelled", "purged", "moved"]


class JobEnded(msgspec.Struct, frozen=True, gc=False):
    """The end event. Each job gives exactly one, whatever its `keep`, and one more after each replay.

    Dropping, pruning or moving a job that has already ended gives none, and nor does a job of a `DoneGroup`.
    """

    id: str
    #: With the namespace.
    queue: str
    status: EndStatus
    #: The job's headers, even if it is private.
    headers: Mapping[str, Any]
    is_private: bool
    #: Only for a dead job. The error of a private job is left out.
    reason: str | None = None
    error: str | None = None


class Changes(msgspec.Struct):
    """Collected during a transaction. After the commit, the engine wakes the processes that they concern."""

    #: The new jobs, including ticks and the jobs of `on_dead`. Retries and merged calls are not new jobs.
    inserted: list[Message] = []
    ended: list[JobEnded] = []
    #: The ids of the jobs that are simply done. Those of a group have no event.
    done: list[str] = []
    #: The waiting jobs that a new unique key has merged, each with the id of the job that does its work.
    merged: dict[str, str] = {}
    #: Queues that have work, with the namespace, and the most workers to wake for them.
    wakeups: list[tuple[Collection[str], int]] = []
    #: The ids of the workers that must cancel a running job.
    cancelling: set[int] = set()
    #: The pending and stalled jobs that were cancelled. Each ends when its inputs have stopped.
    marked: set[str] = set()
    #: The flows whose cancels need further transactions. See `cancel_backlog`.
    cancel_backlogs: set[str] = set()
    #: Minutes whose waiting jobs have not been counted yet.
    uncounted: list[Begun] = []
    #: A private job is done or cancelled, so its traces must be erased from the storage.
    has_private_end: bool = False
