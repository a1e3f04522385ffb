"""A member's state, and how records and the ends of its inputs change it. No I/O.

A step counts the states of its inputs. Only a change of what an input shows (`SEEN`) changes those counts, so a
duplicate changes nothing, and a replay counts back.
"""

from collections.abc import Iterable, Mapping
from typing import Literal

import msgspec

from dibs.ledger.job_info import Status
from dibs.model.flows import FIRST_VERSION
lazy from dibs.brokers.flows.records import End, FlowRecord

#: "stalled": an input that must succeed is dead. "skipped": such an input, or the pending job itself, was cancelled.
#: "released": the broker has taken the ready job, so its inputs no longer matter.
State = Literal["pending", "ready", "released", "stalled", "skipped", "done", "dead", "cancelled"]

#: How a state looks to the jobs that wait. A state that is missing here, or a missing step, has not ended.
SEEN: Mapping[State | None, End] = {
    "done": "done",
    "dead": "dead",
    "stalled": "dead",
    "cancelled": "cancelled",
    "skipped": "cancelled",
}
#: How a state is counted in `FlowInfo`.
SHOWN: Mapping[State | None, str] = {
    **SEEN,
    "pending": "pending",
    "ready": "enqueued",
    "released": "enqueued",
    "stalled": "stalled",
}
#: A cancel adds this to `Step.needed_cancelled`. The job is then skipped when its inputs have ended.
CANCEL_MARK = 1 << 30
#: Between records of one version.
_RANK = {"dead": 1, "cancelled": 2, "done": 3}


class Step(msgspec.Struct, gc=False):
    """A member of a flow, as a row of `dibs_members`."""

    job: str
    flow: str
    version: int
    state: State
    task: str
    #: Without the namespace.
    queue: str
    #: The time of its record or, while it waits, of the last change of an input. In ms since 1970.
    changed: int
    #: 1 if its call has `inputs`, which `release` must fill in.
    waits: int = 0
    #: The number of its inputs, and of those that have not ended, are dead, and were cancelled.
    inputs: int = 0
    awaited: int = 0
    dead: int = 0
    cancelled: int = 0
    #: The last two, among the inputs that must succeed. See also `CANCEL_MARK`.
    needed_dead: int = 0
    needed_cancelled: int = 0
    #: The id of the dead letter that stalls it.
    cause: str | None = None

    @property
    def has_fanned_out(self) -> bool:
        """Whether its inputs are its children. False once a record has ended it."""
        return bool(self.waits) and self.version > FIRST_VERSION

    @property
    def is_marked(self) -> bool:
        """Whether it was cancelled while it waited."""
        return self.needed_cancelled >= CANCEL_MARK


def status_of(state: State) -> Status:
    """Return what users see of a state."""
    return "pending" if state == "pending" else SEEN.get(state, "ready")


def follow(old: Step | None, record: FlowRecord) -> Step | None:
    """Return the step after a record, or None if the record is outdated. New inputs must still be counted."""
    version = record.version
    if old is None:
        if version is None and record.state != "pending":
            return None
        version = FIRST_VERSION + 1 if version is None else version
        step = Step(record.job, record.flow, version, record.state, record.task, record.queue, record.at)
    else:
        version = old.version + 1 if version is None else version
        if old.state == "done" or _weight(record.state, version) <= _weight(old.state, old.version):
            return None
        task, queue = record.task or old.task, record.queue or old.queue
        step = msgspec.structs.replace(
            old, version=version, state=record.state, task=task, queue=queue, changed=record.at, cause=None
        )
    step.waits = int(record.state == "pending")
    return step


def shows_replay(old: Step, record: FlowRecord) -> bool:
    """Return whether a job has gone on after its death. The record of the death may be the one that arrives last."""
    if record.version is None or record.version > old.version:
        return old.state == "dead" and record.state != "cancelled"
    return record.state == "dead" and record.version < old.version and old.state != "cancelled"


def count(step: Step, before: End | None, after: End | None, at: int, must_succeed: int) -> None:
    """Count a change of one input."""
    dead, cancelled = (after == "dead") - (before == "dead"), (after == "cancelled") - (before == "cancelled")
    step.awaited += (after is None) - (before is None)
    step.dead += dead
    step.cancelled += cancelled
    if step.waits and step.state != "released":
        step.changed = max(step.changed, at)
    if must_succeed:
        step.needed_dead += dead
        step.needed_cancelled += cancelled


def decide(step: Step) -> State:
    """Return the state that follows from the counts."""
    if not step.waits or step.state == "released":
        return step.state
    if step.awaited:
        return "pending"
    return "skipped" if step.needed_cancelled else "stalled" if step.needed_dead else "ready"


def first_cause(needed: Iterable[Step | None]) -> str | None:
    """Return the dead letter that stalls a job, given its inputs that must succeed, in order."""
    return next((step.cause or step.job for step in needed if step and SEEN.get(step.state) == "dead"), None)


def _weight(state: State, version: int) -> tuple[bool, int, int]:
    return state == "done", version, _RANK.get(state, 0)
