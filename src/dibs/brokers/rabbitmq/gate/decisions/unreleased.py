"""The part of a pass for the members that are still in the tables of flows. They get only tags from it.

The ledger stores a new tag at once, and the log with its next snapshot. If a new owner comes before that, the worker
that receives the job adds the tag again.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.rabbitmq.gate.decisions.declarations import Pair
from dibs.brokers.rabbitmq.gate.decisions.lineup import Lineup
from dibs.brokers.rabbitmq.gate.flows.names import id_of
from dibs.brokers.rabbitmq.gate.flows.reader import PART_BYTES
from dibs.brokers.rabbitmq.gate.leader.backlog import GatedJob
from dibs.brokers.rabbitmq.gate.protocol import Revision
from dibs.brokers.rabbitmq.ledger import entries
from dibs.model.body import Body, read_body
from dibs.model.flows import known_arguments
from dibs.model.headers import KEYWORDS, TAGS, read_tags
from dibs.model.message import Message, without_headers
from dibs.schedules.task_catalog import PLAIN, TaskEntry

_NULL = msgspec.Raw(b"null")


class UnreleasedMembers:
    """The pending members, and the ready ones that the gate does not have yet, by their names in the tables."""

    def __init__(self, lineup: Lineup, table: HoldingFlowTable) -> None:
        self._lineup = lineup
        self._table = table

    def find_pairs(self) -> list[Pair]:
        """Return their tasks and queues."""
        return self._table.unreleased_tasks()

    def find(self, pair: Pair, entry: TaskEntry) -> list[str]:
        """Return those that a worker must see after a change to this declaration."""
        if entry.declaration == PLAIN:
            return []
        return self._table.unreleased(*pair, only_fan_outs=not entry.selection.tags)

    def load(self, name: str) -> Message | None:
        """Return a member for a batch. None if it is released, or if a server might refuse its size."""
        if (call := self._find_call(name)) is None:
            return None
        call = _without_placeholders(call)
        return call if len(call.body) <= PART_BYTES else None

    def find_released(self, name: str) -> list[GatedJob]:
        """Return the gate's job of a member that was released during the pass."""
        return [job for job in self._lineup.backlog.find(id_of(name)) if job.is_member]

    def add_tags(self, name: str, revision: Revision, now: int) -> None:
        """Give a member the tags that a worker has found, unless it is released."""
        if (call := self._find_call(name)) is None or (tags := read_tags(revision.headers) | call.tags) == call.tags:
            return
        call = replace(call, headers=call.headers | {TAGS: tags})
        self._table.set_calls({name: call})
        entry = entries.Merged(call.id, call.id, now, call.due, call.priority, call.expires, entries.enqueued(call))
        self._lineup.step.records.append((entry, None))

    def _find_call(self, name: str) -> Message | None:
        step = self._table.steps([name]).get(name)
        return self._table.calls([name])[name] if step and step.state in {"pending", "ready"} else None


def _without_placeholders(call: Message) -> Message:
    """Keep what tags need. The rest of a body grows with the number of inputs."""
    if (body := read_body(call.body)) is None or body.inputs is None:
        return call
    args, kwargs = known_arguments(call)
    known = Body(
        [value or _NULL for value in args],
        {name: value or _NULL for name, value in kwargs.items()},
        inputs=replace(body.inputs, jobs=body.inputs.jobs[:1]),
    )
    return without_headers(replace(call, body=known.encode()), KEYWORDS)
