"""Turns the changes of members into records for the tables of flows, and their effects into rows. It writes no job.

The transitions import it when they meet the first member of a flow, so programs without flows never load it.
"""
# ruff: noqa: S608 -- built from constants

import json
from collections import Counter, deque
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import astuple, replace

from dibs.brokers.flows import records, rules, statements
from dibs.brokers.flows.contract import Cause
from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.flows.rules import Step
from dibs.brokers.flows.table import FlowTable
from dibs.brokers.flows.update import Effects
from dibs.brokers.sql import rows
from dibs.brokers.sql.changes import JobEnded
from dibs.brokers.sql.flows import cancel_backlog, pending
from dibs.brokers.sql.split_batch import Settled
from dibs.brokers.tables import queries
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import STALLED
from dibs.ledger.job_info import Ending
from dibs.model.flows import FLOW, InputEnd, death_detail, finish, membership_of, release
from dibs.model.message import Message
from dibs.outcome import Dead, Done, FannedOut, Outcome

#: The most jobs that are filled in and stored together. See `ends_of` for their bytes.
_RELEASED_AT_ONCE = 200

# Served by the primary key. It inserts nothing, or fails as the insertion of a job with a taken id does.
_REFUSE_KNOWN = "INSERT INTO dibs_members SELECT * FROM dibs_members WHERE job IN (SELECT value FROM json_each(?))"
# Served by dibs_inputs_of and the primary keys.
_NEEDING = "FROM dibs_inputs WHERE input = {} AND must_succeed = 1"
_MUCH_NEEDED = f"""
SELECT {statements.STEP} FROM dibs_members AS step
WHERE job {statements.IDS} AND (SELECT 1 {_NEEDING.format("step.job")} LIMIT 1 OFFSET ?) = 1
"""
_SOME_EDGES = f"SELECT job, place {_NEEDING.format('?')} LIMIT ?"
_DELETE_EDGE = "DELETE FROM dibs_inputs WHERE job = ? AND place = ?"


class Rewritten(NamedTuple):
    """A job that was pending or stalled, with its new row. The message has the queue's stored name."""

    message: Message
    row: rows.JobRow
    #: The outcome of a fan-out whose children have ended.
    done: Done | None = None
    is_newly_stalled: bool = False
    is_revived: bool = False


class MemberRecords:
    """The flows in one write transaction. `now` is by this machine's clock, and `skew` is that of `JobTable`."""

    def __init__(self, connection: Connection, prefix: str, *, now: int, skew: int) -> None:
        self._connection = connection
        self._now = now
        self._stored_now = now + skew
        self.table = FlowTable(connection, prefix)

    def enqueue(self, members: Sequence[Message]) -> Effects:
        """Add new members. Raises one of `JobTable.faults` if a remembered flow has one of their ids."""
        self._connection.execute(_REFUSE_KNOWN, (json.dumps([member.id for member in members]),))
        return self._apply(records.enqueued(members, self._stored_now))

    def fan_out(self, fan_outs: Iterable[FannedOut]) -> Effects:
        """Add the children of these jobs, and make the jobs wait for them."""
        return self._apply([records.fanned_out(each.message, each.children, self._stored_now) for each in fan_outs])

    def end(self, events: Iterable[JobEnded], outcomes: Settled = (), *, cancelled: Iterable[str] = ()) -> Effects:
        """Record the ends of members. `outcomes` has the results. The members `cancelled` need no event."""
        done = {delivery.message.id: outcome for delivery, outcome in outcomes if isinstance(outcome, Done)}
        ends = [self._to_record(event, done.get(event.id)) for event in events]
        return self._apply(ends + [records.following(job_id, "cancelled", self._stored_now) for job_id in cancelled])

    def replay(self, ids: Collection[str]) -> Effects:
        """Record that the members among these dead letters run again."""
        return self._apply([records.following(step.job, "ready", self._stored_now) for step in self.letters(ids)])

    def much_needed(self, ids: Collection[str]) -> list[Step]:
        """Return the members that more jobs need than one transaction may cancel."""
        found = self._connection.execute(_MUCH_NEEDED, (json.dumps(list(ids)), cancel_backlog.BATCH))
        return [Step(*row) for row in found]

    def detach(self, cancelled: Step) -> list[Step]:
        """Count a cancel that is not recorded yet in a batch of the jobs that need this member, and return those.

        They will never run, so their edges can go. The record then does not count for them again.
        """
        edges = self._connection.execute(_SOME_EDGES, (cancelled.job, cancel_backlog.BATCH)).fetchall()
        self._connection.executemany(_DELETE_EDGE, edges)
        steps = list(self.table.steps([job_id for job_id, _ in edges]).values())
        for step in steps:
            rules.count(step, rules.SEEN.get(cancelled.state), "cancelled", self._stored_now, must_succeed=True)
        self._connection.executemany(statements.SET_STEP, [astuple(step) for step in steps])
        return steps

    def expiring(self, letters: Collection[str]) -> set[str]:
        """Return at least those of the jobs that wait for these letters, directly or not, that have an expiry."""
        waiting = self.table.waiting_for(letters)
        return {job_id for (job_id,) in self._connection.execute(pending.EXPIRING, (json.dumps(waiting),))}

    def letters(self, ids: Collection[str]) -> list[Step]:
        """Return the steps of these dead letters. One in another state can be that of an earlier job with the id."""
        return [step for step in self.table.steps(ids).values() if step.state == "dead"]

    def catch_up(self, ids: Collection[str]) -> Effects:
        """Record the state in the rows of these members, where it differs. A missing row counts as cancelled."""
        endings = queries.outcomes(self._connection, ids, prefix="", missing=Ending(status="cancelled"))
        now, found = self._stored_now, []
        for job_id, step in self.table.steps(ids).items():
            if (ending := endings.get(job_id)) is None:
                found += [records.following(job_id, "ready", now)] if step.state == "dead" else []
            elif ending.status == "done":
                detail = "" if ending.result is not None else ending.note or ""
                found.append(records.following(job_id, "done", now, result=ending.result, detail=detail))
            elif ending.status != "dead":
                found.append(records.following(job_id, "cancelled", now))
            elif step.state not in ("dead", "stalled"):
                detail = death_detail(ending.reason or "", ending.error)
                found.append(records.following(job_id, "dead", now, detail=detail))
        return self._apply(found)

    def rewrite(
        self, taken: Sequence[rows.JobRow], effects: Effects, unexpiring: Container[str]
    ) -> Iterator[list[Rewritten]]:
        """Yield pages with the new rows of `affected` jobs, and of the jobs `unexpiring`, which lose their expiry."""
        ready = {step.job for step in effects.ready}
        revived = {step.job for step in effects.pending}
        causes = {step.job: cause for step, cause in effects.stalled}
        for start in range(0, len(taken), _RELEASED_AT_ONCE):
            page = deque(taken[start : start + _RELEASED_AT_ONCE])
            for ends in self.table.ends_of([old.id for old in page if old.id in ready]):
                new = []
                while page and (page[0].id in ends or page[0].id not in ready):
                    old = page.popleft()
                    message = pending.restore(rows.to_message(old, old.queue))
                    if old.id in unexpiring:
                        message = replace(message, expires=None)
                    if old.id in ends:
                        new.append(self._release(message, ends[old.id]))
                    else:
                        new.append(self._hold(message, old, causes.get(old.id), is_revived=old.id in revived))
                yield new

    @staticmethod
    def affected(effects: Effects) -> list[str]:
        """Return the pending and stalled jobs whose state has changed."""
        return [
            *(step.job for step in effects.ready if step.waits),
            *(step.job for step, _ in effects.stalled),
            *(step.job for step in effects.pending if effects.before[step.job] == "stalled"),
        ]

    @staticmethod
    def named_by(outcomes: Settled) -> set[str]:
        """Return the flows that these outcomes change."""
        messages = [(outcome if isinstance(outcome, FannedOut) else each).message for each, outcome in outcomes]
        # Most members of a batch have the same header.
        distinct = {text: each.headers for each in messages if isinstance(text := each.headers.get(FLOW), str)}
        return {member.flow for member in map(membership_of, distinct.values()) if member is not None}

    def refuse_ids(self, outcomes: Settled, children: Sequence[str], taken: Collection[str]) -> Settled | None:
        """Turn each fan-out into a failure if an id that it adds to a flow is in use. None if no id is.

        Args:
            outcomes: one batch.
            children: the ids of the new jobs.
            taken: those of them that a job has.
        """
        repeated = [job_id for job_id, count in Counter(children).items() if count > 1]
        # A plain job may have taken the id of a member whose row is gone.
        plain = [
            each.message.id
            for each, outcome in outcomes
            if isinstance(outcome, FannedOut) and FLOW not in each.message.headers
        ]
        used = {*taken, *repeated, *self.table.steps([*children, *plain])}
        return [(delivery, _refuse(outcome, used)) for delivery, outcome in outcomes] if used else None

    def _apply(self, changes: Sequence[FlowRecord]) -> Effects:
        return self.table.apply(changes, most_skips=cancel_backlog.BATCH)

    def _release(self, message: Message, ends: Sequence[InputEnd]) -> Rewritten:
        done = finish(message, ends)
        message = release(message, ends, self._now)
        # The time for which it waits for a worker starts now.
        message = replace(message, due=max(message.due or 0, self._now))
        return Rewritten(message, rows.to_row(message, ""), done)

    def _hold(self, message: Message, old: rows.JobRow, cause: Cause | None, *, is_revived: bool) -> Rewritten:
        message = pending.hold(message)
        row = rows.to_row(message, "", is_pending=True)
        if cause is not None:
            row.state, row.reason, row.death_error, row.ended = STALLED, "dependency", cause.error, self._now
        elif not is_revived:
            row.state, row.reason, row.death_error, row.ended = old.state, old.reason, old.death_error, old.ended
        return Rewritten(message, row, is_newly_stalled=cause is not None, is_revived=is_revived)

    def _to_record(self, event: JobEnded, done: Done | None) -> FlowRecord:
        now = self._stored_now
        if event.status == "dead":
            return records.following(event.id, "dead", now, detail=death_detail(event.reason or "", event.error))
        if done is None:
            return records.following(event.id, "cancelled", now)
        if event.is_private:
            return records.following(event.id, "done", now)
        detail = "" if done.result is not None else done.note or ""
        return records.following(event.id, "done", now, result=done.result, detail=detail)


def _refuse(outcome: Outcome, used: Collection[str]) -> Outcome:
    if not isinstance(outcome, FannedOut):
        return outcome
    if not (ids := [each.id for each in (*outcome.children, outcome.message) if each.id in used]):
        return outcome
    error = (
        f"The task returned the output of a call, but the id {ids[0]} is already in use by another job or in an "
        "earlier flow. None of its calls was enqueued. Choose another id, or none."
    )
    return Dead("failed", error, run=outcome.run)
