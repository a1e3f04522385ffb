"""The events of the log, and the state that every reader derives from them. It does no I/O."""

from collections.abc import Sequence
from typing import Literal

import msgspec

from dibs.model.message import Message
from dibs.schedules import changes
from dibs.schedules.changes import Change, TickEnded
from dibs.schedules.records import Record
from dibs.schedules.registrations import Registration

#: "sent" means that the log has the job's copy, but the server's confirm is not recorded.
Stage = Literal["unsent", "sent", "stored"]


class Joined(msgspec.Struct, frozen=True, tag="joined", array_like=True):
    """A worker has connected. It has a new token on each connection."""

    token: str
    registration: Registration


class Left(msgspec.Struct, frozen=True, tag="left", array_like=True):
    """A worker has stopped or is gone, or a burst worker's ticks are enqueued."""

    token: str


class Elected(msgspec.Struct, frozen=True, tag="elected", array_like=True):
    """A worker has become the leader. Later entries of former leaders do not count."""

    token: str


class Staged(msgspec.Struct, frozen=True, tag="staged", array_like=True):
    """A job has reached a stage of its publishing."""

    job_id: str
    stage: Stage
    #: The time of its retry, in ms since 1970.
    due: int = 0


class LedgerRead(msgspec.Struct, frozen=True, tag="ledger", array_like=True):
    """The outcomes before this offset of the ledger are in the log."""

    offset: int


Event = Change | Joined | Left | Elected | Staged | LedgerRead


class Entry(msgspec.Struct, frozen=True, tag="entry", array_like=True):
    """One message of the log."""

    events: Sequence[Event]
    #: Lets the writer recognize it.
    nonce: str = ""
    #: The writer's token if it writes as the leader.
    leader: str | None = None
    #: An offset of the ledger before the outcomes of all jobs that these events create.
    ledger_offset: int = 0


class Unfinished(msgspec.Struct, array_like=True, gc=False):
    """A schedule's job that has not ended."""

    name: str
    queue: str
    ledger_offset: int
    stage: Stage = "stored"
    #: Kept until it is stored.
    message: Message | None = None
    due: int = 0
    #: None in a checkpoint that 0.2.0 stored.
    task: str | None = None


class State(msgspec.Struct):
    """The state after all events of the log. A checkpoint is this object as JSON."""

    records: dict[str, Record] = {}
    #: The workers' registrations, by token.
    members: dict[str, Registration] = {}
    jobs: dict[str, Unfinished] = {}
    #: The leader's token.
    owner: str | None = None
    ledger_offset: int = 0

    def apply(self, event: Event, ledger_offset: int) -> Record | None:
        """Apply an event, and return the schedule that it concerns. Raises `UsageError` if it is refused."""
        match event:
            case Staged():
                self._stage(event)
            case Joined():
                self.members[event.token] = event.registration
            case Left():
                self.members.pop(event.token, None)
            case Elected():
                self.owner = event.token
            case LedgerRead():
                self.ledger_offset = event.offset
            case TickEnded():
                if self.jobs.pop(event.job_id, None) or event.status != "gone":
                    changes.apply(self.records, event)
            case _:
                self._change(event, ledger_offset)
                return self.records.get(event.name)
        return None

    def _change(self, change: Change, ledger_offset: int) -> None:
        name = change.name
        before = self._unfinished(name)
        for message in changes.apply(self.records, change):
            self.jobs[message.id] = Unfinished(
                name, message.queue, ledger_offset, "unsent", message, task=message.task
            )
        after = self._unfinished(name)
        for job_id in after:
            if job_id not in self.jobs:
                record = self.records[name]
                self.jobs[job_id] = Unfinished(name, record.queue, ledger_offset, task=record.task)
        for job_id in before:
            if job_id not in after and job_id in self.jobs and self.jobs[job_id].stage == "stored":
                del self.jobs[job_id]

    def _stage(self, event: Staged) -> None:
        if (job := self.jobs.get(event.job_id)) is None:
            return
        if event.stage != "stored":
            job.stage = event.stage if job.message else "stored"
        elif event.job_id in self._unfinished(job.name):
            job.stage, job.message, job.due = "stored", None, event.due or job.due
        else:
            del self.jobs[event.job_id]

    def _unfinished(self, name: str) -> list[str]:
        return self.records[name].unfinished() if name in self.records else []
