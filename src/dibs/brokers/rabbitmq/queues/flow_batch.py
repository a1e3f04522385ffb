"""Addresses new, replayed and dropped members of flows to the log, where the gate's owner reads them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from dibs.brokers.flows import records
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Awaiting, Entry
from dibs.brokers.rabbitmq.queues.batch import PublishBatch, batch_of, enqueued_by
from dibs.brokers.rabbitmq.queues.flow_log import to_log
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.ledger.job_info import Progress
from dibs.model.flows import inputs_of, membership_of, with_membership
from dibs.model.message import Message, now_ms

#: How much a replay raises the version of a dead letter. The record of the death has the version in between.
REPLAY_STEP = 2


def split_flows(messages: Iterable[Message]) -> tuple[list[Message], list[list[Message]]]:
    """Return the jobs outside any flow, and the members of each flow."""
    others: list[Message] = []
    flows: defaultdict[str, list[Message]] = defaultdict(list)
    for message in messages:
        member = membership_of(message.headers)
        (others if member is None else flows[member.flow]).append(message)
    return others, list(flows.values())


def add_flows(
    batch: PublishBatch, flows: Sequence[Sequence[Message]], names: Names, *, reply_to: str | None, has_ledger: bool
) -> None:
    """Add each flow to a batch as one message, so that it is stored whole or not at all."""
    now = now_ms()
    for members in flows:
        calls = members if reply_to is None else [_answered(member, reply_to) for member in members]
        body = records.encode(records.enqueued(calls, now, with_calls=True))
        batch.add_flow(to_log(body, names, job_id=members[-1].id), members)
    if has_ledger:
        batch.flow_records = ledger_records([member for members in flows for member in members])


def ledger_records(new: Sequence[Message], fanned_out: Sequence[Message] = ()) -> list[bytes]:
    """Return the ledger records of new members, and of jobs that wait for them from now on."""
    return [*enqueued_by(new, also=_first_wait).values(), *(entries.encode(_first_wait(job)) for job in fanned_out)]


def replay_batch(letters: Sequence[Message], names: Names) -> PublishBatch:
    """Return the batch that enqueues dead letters again. Members go back to their flows."""
    others, flows = split_flows(letters)
    batch, now = batch_of(others, names), now_ms()
    for member in (member for members in flows for member in members):
        (record,) = records.enqueued([advance(member, REPLAY_STEP)], now, with_calls=True)
        # A letter that never got its arguments must not wait for inputs that the owner may have forgotten.
        ready = replace(record, state="ready", inputs=())
        batch.add_flow(to_log(records.encode([ready]), names, job_id=member.id), [member])
    return batch


def drop_batch(letters: Sequence[Message], names: Names) -> PublishBatch:
    """Return the batch that cancels the members among these dead letters, and so the jobs that they stall."""
    batch, now = batch_of([], names), now_ms()
    for members in split_flows(letters)[1]:
        body = records.encode([records.ended(member, "cancelled", now) for member in members])
        batch.add_flow(to_log(body, names, job_id=members[-1].id), members)
    return batch


def advance(message: Message, versions: int) -> Message:
    """Return a member at a later version."""
    member = membership_of(message.headers)
    return message if member is None else with_membership(message, member.flow, member.version + versions)


def _answered(message: Message, reply_to: str) -> Message:
    return replace(message, properties={"reply_to": reply_to, **message.properties})


def _first_wait(message: Message) -> list[Entry]:
    member, count = membership_of(message.headers), len(inputs_of(message))
    if member is None or not count:
        return []
    return [Awaiting(message.id, member.version, 0, True, msgspec.json.encode(Progress(0, count)))]
