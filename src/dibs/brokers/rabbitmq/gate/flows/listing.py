"""The leader's answers about whole flows. Members go out in pages, because no job starts while the leader reads."""

import sqlite3
import zlib

import msgspec
from msgspec.structs import replace

from dibs.brokers.flows import listing, reading
from dibs.brokers.flows.contract import Member
from dibs.brokers.rabbitmq.gate.flows.names import find_names, id_of, last_job_of, member_with_ids
from dibs.brokers.rabbitmq.gate.protocol import FlowPage, FlowRead
from dibs.brokers.rabbitmq.queues.flow_batch import shown_flow
from dibs.ledger.flow_info import FlowInfo

#: The members in one answer.
PAGE = 4000


def answer(database: sqlite3.Connection, read: FlowRead, since: int) -> FlowPage:
    """Answer a question. See `FlowList` for `since`."""
    if read.after is not None:
        members = listing.members_after(database, read.name, read.after, PAGE)
        packed = zlib.compress(msgspec.msgpack.encode([member_with_ids(each, read.name) for each in members]), 1)
        return FlowPage(members=packed, next=members[-1].job if len(members) == PAGE else None)
    flows = listing.FlowList(database, "", since, last_job_of)
    if not read.name:
        return FlowPage([_shown(database, flow) for flow in flows.newest(read.status, read.most)])
    flow = flows.find(_newest_name(database, read.name))
    return FlowPage() if flow is None else FlowPage([_shown(database, flow)], stored_id=flow.id)


def unpack(page: FlowPage) -> list[Member]:
    """Return the members in an answer."""
    return msgspec.msgpack.decode(zlib.decompress(page.members), type=list[Member])


def _shown(database: sqlite3.Connection, flow: FlowInfo) -> FlowInfo:
    """Return a flow as users see it. If a later job has its id, it keeps the stored one, which leads to it."""
    shown = shown_flow(flow.id)
    newest = reading.steps(database, [_newest_name(database, shown)]).values()
    return replace(
        flow,
        id=shown if any(step.flow == flow.id for step in newest) else flow.id,
        causes=[replace(cause, id=id_of(cause.id)) for cause in flow.causes],
    )


def _newest_name(database: sqlite3.Connection, job_id: str) -> str:
    names = find_names(database, [job_id])
    return names[-1] if names else job_id
