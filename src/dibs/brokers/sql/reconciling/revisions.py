"""The transition that gives waiting jobs other headers, with all its consequences. See `Reconciler.store`."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from dibs.brokers.sql import rows
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.gate import merges, ordering, parking
from dibs.brokers.sql.gate.table import unindex
from dibs.brokers.sql.reconciling.reading import WaitingJob, waiting_jobs
from dibs.brokers.sql.transitions import Transaction
from dibs.brokers.tables import tags
from dibs.model.headers import FLOW
from dibs.model.keys import KEYS
from dibs.model.message import Message
from dibs.model.selection import visible_tags


class _Revision(NamedTuple):
    seq: int
    before: Message
    after: Message


def store(
    session: Session, changing: Transaction, prefix: str, taken: Mapping[str, WaitingJob], revised: Sequence[Message]
) -> list[WaitingJob]:
    """Store the jobs that are still as they were `taken`, and return the others. All flows must be locked."""
    connection, jobs = session.connection, session.jobs
    parking.lock_revised(connection, jobs, revised)
    jobs.lock_jobs(connection, [job.id for job in revised])
    present = waiting_jobs(connection, [taken[job.id].seq for job in revised])
    skipped, changed, rekeyed, paused = [], [], [], defaultdict[str, list[str]](list)
    for after in revised:
        job = taken[after.id]
        if present.get(after.id) != job:
            skipped.append(job)
            continue
        before = job.to_message(prefix, jobs.skew)
        changed.append(_Revision(job.seq, before, replace(after, due=None) if job.is_paused else after))
        if (before.headers.get(KEYS), before.due) != (after.headers.get(KEYS), after.due):
            rekeyed.append(changed[-1])
            if job.is_paused:
                paused[after.task or ""].append(after.id)
    jobs.set_headers(connection, {seq: rows.to_row(after, prefix) for seq, _, after in changed})
    tags.store(
        connection, {after.id: visible_tags(after) for _, before, after in changed if before.tags != after.tags}
    )
    merged = _change_keys(session, changing, prefix, rekeyed) if rekeyed else {}
    if paused:
        changing.apply_pauses({task: [merged.get(each, each) for each in ids] for task, ids in paused.items()})
    return skipped


def _change_keys(
    session: Session, changing: Transaction, prefix: str, revisions: Sequence[_Revision]
) -> Mapping[str, str]:
    """Take jobs out of their lines and orders, and put them into the new ones. Return the merged jobs."""
    connection, jobs = session.connection, session.jobs
    jobs.unpark(connection, {seq: rows.to_row(after, prefix) for seq, _, after in revisions})
    changing.leave_orders([after.id for _, before, after in revisions if _may_leave_order(before, after)])
    gated = [after.id for _, _, after in revisions if KEYS in after.headers]
    merged = parking.admit_revised(connection, jobs, gated, prefix)
    unindex(connection, [seq for seq, _, after in revisions if KEYS not in after.headers or after.id in merged])
    ordering.place_newcomers(connection, jobs.gate, revisions)
    if members := [after for _, _, after in revisions if FLOW in after.headers]:
        changing.flows().free_kept_above(members)
    if merged:
        merges.redirect(connection, merged)
        jobs.forget(connection, merged)
        changing.changes.merged |= merged
        changing.changes.has_private_end |= any(after.is_private for _, _, after in revisions)
    changing.wake({prefix + after.queue for _, _, after in revisions}, len(revisions))
    return merged


def _may_leave_order(before: Message, after: Message) -> bool:
    return ordering.listed_key(before.headers, None) not in ("", ordering.listed_key(after.headers, ()))
