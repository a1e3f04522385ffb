"""Reads whole flows from their tables, for operators. Unlike in `reading`, the cost grows with a flow's size."""
# ruff: noqa: S608 -- built from constants

from collections import Counter
from collections.abc import Callable, Sequence
from itertools import starmap
from typing import Any

from dibs.brokers.flows import reading
from dibs.brokers.flows.contract import MOST_CAUSES, Member
from dibs.brokers.flows.rules import SHOWN
from dibs.brokers.flows.statements import HELD_UP, IDS, IS_HELD_UP, IS_NEEDED, OPEN, ORIGIN, OVER
from dibs.brokers.tables.connection import Connection
from dibs.ledger.flow_info import FLOW_STATUSES, JOB_STATES, FlowInfo, FlowStatus
from dibs.ledger.job_info import JobInfo
from dibs.model.flows import FIRST_VERSION

# Served by dibs_members_held_up, or else by dibs_members_of.
_STATUS = f"""
CASE WHEN stalled > 0 THEN 'stalled' WHEN unfinished = 0 THEN 'finished' ELSE coalesce(
    (SELECT 'stalled' FROM dibs_members AS step WHERE step.flow = known.flow AND {IS_HELD_UP} LIMIT 1),
    'unfinished') END
"""
_FLOWS = f"""
SELECT flow, {_STATUS}, changed
FROM dibs_flows AS known WHERE namespace = coalesce(:namespace, namespace)
"""
_STALLED = f"""
SELECT flow, 'stalled', (SELECT changed FROM dibs_flows WHERE flow = found.flow) FROM (
    SELECT flow FROM ({_FLOWS} AND {OPEN} AND stalled > 0 ORDER BY flow DESC LIMIT :most) AS newest
    UNION SELECT flow FROM ({HELD_UP}) AS others ORDER BY flow DESC LIMIT :most
) AS found ORDER BY flow DESC
"""
# Served by dibs_flows_open and dibs_flows_over. Generated ids grow with time.
_LISTS = {
    "stalled": _STALLED,
    "unfinished": f"{_FLOWS} AND {OPEN} AND {_STATUS} = 'unfinished' ORDER BY flow DESC LIMIT :most",
    "finished": f"{_FLOWS} AND {OVER} AND changed > :since ORDER BY changed DESC LIMIT :most",
}
# Served by the primary key.
_ONE = f"{_FLOWS} AND flow = :flow AND ({OPEN} OR changed > :since)"
# Served by dibs_members_of.
_COUNTS = f"SELECT flow, state, count(*) FROM dibs_members WHERE flow {IDS} GROUP BY flow, state"
# Served by dibs_members_of and dibs_inputs_of.
_LETTERS = f"""
SELECT {IS_NEEDED} AS is_needed, job, task, queue, detail, changed
FROM dibs_members AS step WHERE flow = ? AND state = 'dead' ORDER BY is_needed DESC, changed, job LIMIT ?
"""
_INPUTS = "SELECT group_concat(input, '\n') FROM dibs_inputs AS edge WHERE edge.job = step.job"
# Served by dibs_members_of and the primary key of dibs_inputs. The columns are those of `Member`.
MEMBERS = f"""
SELECT job, task, state, changed, CASE WHEN inputs > 0 THEN ({_INPUTS}) END,
       CASE WHEN inputs > 0 AND version > {FIRST_VERSION}
            THEN coalesce(({_INPUTS} || '{ORIGIN}'), CASE WHEN waits = 1 THEN job END) END
FROM dibs_members AS step WHERE flow = ?
"""
# SQLite only.
_PAGE = f"{MEMBERS} AND rowid > coalesce((SELECT rowid FROM dibs_members WHERE job = ?), 0) ORDER BY rowid LIMIT ?"


class FlowList:
    """The flows that one operator sees.

    Args:
        connection: to a snapshot of the tables.
        namespace: with its dot, or "". None means all.
        since: flows that had finished by then are left out, because a part of them may be deleted.
        last_job: returns the name in `dibs_members` of the job after which a flow is named.
    """

    def __init__(
        self, connection: Connection, namespace: str | None, since: int, last_job: Callable[[str], str] = str
    ) -> None:
        self._connection = connection
        self._scope = {"namespace": namespace, "since": since}
        self._last_job = last_job

    def newest(self, status: FlowStatus | None, most: int) -> list[FlowInfo]:
        """See `Flows.newest`."""
        rows: list[Any] = []
        for each in FLOW_STATUSES if status is None else (status,):
            rows += self._connection.execute(_LISTS[each], self._scope | {"most": most - len(rows)}).fetchall()
        return self.describe(rows)

    def find(self, name: str) -> FlowInfo | None:
        """Return the flow with this id or member, and its causes."""
        step = reading.steps(self._connection, [name]).get(name)
        rows = self._connection.execute(_ONE, self._scope | {"flow": step.flow if step else name}).fetchall()
        if not rows:
            return None
        (flow,) = self.describe(rows)
        if "dead" in flow.counts:
            letters = self._connection.execute(_LETTERS, (flow.id, MOST_CAUSES)).fetchall()
            flow.causes.extend(_to_letter(*fields) for is_needed, *fields in letters if is_needed == letters[0][0])
        return flow

    def describe(self, rows: Sequence[tuple[str, FlowStatus, int]]) -> list[FlowInfo]:
        """Return the flows with these ids, statuses and times, in this order."""
        counts = {flow: Counter[str]() for flow, _, _ in rows}
        for flow, state, count in self._connection.execute(_COUNTS, (reading.listed(counts),)):
            counts[flow][SHOWN[state]] += count
        last_jobs = reading.steps(self._connection, list(map(self._last_job, counts)))
        tasks = {step.flow: step.task for step in last_jobs.values()}
        return [
            FlowInfo(
                id=flow,
                task=tasks.get(flow, ""),
                status=status,
                counts={state: counts[flow][state] for state in JOB_STATES if state in counts[flow]},
                changed=changed,
            )
            for flow, status, changed in rows
        ]


def members(connection: Connection, flow: str) -> list[Member]:
    """Return all members of a flow."""
    return list(starmap(Member, connection.execute(MEMBERS, (flow,))))


def members_after(connection: Connection, flow: str, job: str, most: int) -> list[Member]:
    """Return the members that were added after this one. "" is before all."""
    return list(starmap(Member, connection.execute(_PAGE, (flow, job, most))))


def _to_letter(job: str, task: str, queue: str, detail: str, died: int) -> JobInfo:
    reason, _, error = detail.partition(": ")
    return JobInfo(
        id=job, task=task, queue=queue, status="dead", priority=0, attempt=1, ended=died, reason=reason, error=error
    )
