"""Names the members in the leader's tables by their id and their flow, so that a reused id is another job.

The log and the ledger have only the ids. A name follows from the record alone, so the order of records does not
matter. `queues/flow_batch.py` makes the id of each flow unique.
"""

import hashlib
import re
import sqlite3
from collections.abc import Collection
from functools import lru_cache

from msgspec.structs import replace

from dibs.brokers.flows.contract import Cause, Links, Member, Neighbours
from dibs.brokers.flows.reading import listed
from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.rabbitmq.queues.flow_batch import shown_flow
from dibs.model.flows import InputEnd

#: A tab, which no id has, and a digest of the flow.
_SUFFIX = re.compile(r"\t[0-9a-f]{12}")
_DIGEST_BYTES = 6
# Served by the primary key.
_NAMES = """
SELECT job FROM json_each(?) CROSS JOIN dibs_members WHERE job > value || char(9) AND job < value || char(10)
ORDER BY dibs_members.rowid
"""


def named(record: FlowRecord) -> FlowRecord:
    """Return a record of the log for the tables. Its children stay as they are."""
    suffix = _suffix(record.flow)
    inputs = record.inputs and tuple([(job + suffix, needed, used) for job, needed, used in record.inputs])
    origin = record.origin and tuple([job + suffix for job in record.origin])
    return replace(record, job=record.job + suffix, inputs=inputs, origin=origin)


def name_of(record: FlowRecord) -> str:
    """Return the name of the job in a record of the log."""
    return record.job + _suffix(record.flow)


def last_job_of(flow: str) -> str:
    """Return the name of the job after which a flow is named."""
    return shown_flow(flow) + _suffix(flow)


def find_names(database: sqlite3.Connection, ids: Collection[str]) -> list[str]:
    """Return the names of all members with these ids, oldest first."""
    return [name for (name,) in database.execute(_NAMES, (listed(ids),))]


def id_of(name: str) -> str:
    """Return the id in a name."""
    return name.rpartition("\t")[0]


def record_with_ids(record: FlowRecord) -> FlowRecord:
    """Undo `named`."""
    inputs = record.inputs and tuple([(id_of(job), needed, used) for job, needed, used in record.inputs])
    return replace(record, job=id_of(record.job), inputs=inputs, origin=tuple(map(id_of, record.origin)))


def member_with_ids(member: Member, flow: str) -> Member:
    """Return a member of this flow with ids."""
    inputs = member.inputs and member.inputs.replace(_suffix(flow), "")
    origin = member.origin and member.origin.replace(_suffix(flow), "")
    return Member(id_of(member.job), member.task, member.state, member.changed, inputs, origin)


def end_with_ids(end: InputEnd) -> InputEnd:
    """Return an input's end with ids. The detail of a stalled one names its cause."""
    return InputEnd(id_of(end.job), end.status, end.result, end.detail and _SUFFIX.sub("", end.detail, count=1))


def cause_with_id(cause: Cause) -> Cause:
    """Return a cause with its id."""
    return replace(cause, id=id_of(cause.id))


def links_with_ids(links: Links) -> Links:
    """Return links with ids."""
    return replace(
        links,
        flow=shown_flow(links.flow),
        waits_for=_neighbours_with_ids(links.waits_for),
        needed_by=_neighbours_with_ids(links.needed_by),
        cause=links.cause and cause_with_id(links.cause),
    )


def _neighbours_with_ids(neighbours: Neighbours) -> Neighbours:
    return replace(neighbours, first=[replace(job, id=id_of(job.id)) for job in neighbours.first])


@lru_cache(maxsize=256)
def _suffix(flow: str) -> str:
    return "\t" + hashlib.blake2s(flow.encode(), digest_size=_DIGEST_BYTES).hexdigest()
