"""Reads the tables of flows. A function with several statements needs one snapshot or a lock on the flow."""

import json
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from heapq import nsmallest

from dibs.brokers.flows import statements
from dibs.brokers.flows.contract import (
    MOST_CAUSES,
    MOST_LISTED,
    Cause,
    Change,
    Count,
    FlowSummary,
    LinkedJob,
    Links,
    Neighbours,
)
from dibs.brokers.flows.rules import SEEN, State, Step, status_of
from dibs.brokers.tables.connection import Connection
from dibs.ledger.job_info import Progress, Status
from dibs.model.flows import FILLED_BYTES, NO_ROOM, InputEnd

_URGENCY = {"dead": 0, "cancelled": 1, "pending": 2, "ready": 2, "done": 3}


def listed(ids: Iterable[str]) -> str:
    """Return ids as the parameter of a statement."""
    return json.dumps(list(ids), separators=(",", ":"))


def steps(connection: Connection, jobs: Collection[str]) -> dict[str, Step]:
    """Return the steps of those jobs that have one."""
    if not jobs:
        return {}
    return {row[0]: Step(*row) for row in connection.execute(statements.STEPS, (listed(jobs),))}


def inputs(connection: Connection, jobs: Collection[str]) -> dict[str, list[tuple[str, bool, bool]]]:
    """Return the inputs of each job, as in `Record.inputs`."""
    found: dict[str, list[tuple[str, bool, bool]]] = {job: [] for job in jobs}
    for job, name, must_succeed, needs_result in connection.execute(statements.INPUTS, (listed(jobs),)):
        found[job].append((name, bool(must_succeed), bool(needs_result)))
    return found


def causes(connection: Connection, letters: Collection[str]) -> dict[str, Cause]:
    """Describe the dead letters that `Step.cause` names."""
    if not letters:
        return {}
    found = {row[0]: Cause(*row) for row in connection.execute(statements.DETAILS, (listed(letters),))}
    return {job: found.get(job) or Cause(job, "", "") for job in letters}


def ends_of(connection: Connection, jobs: Collection[str]) -> Iterator[dict[str, list[InputEnd]]]:
    """Yield what `release` needs for each of these ready jobs, in their order. Results beyond its limit are not read.

    A part has one job, or as many as get at most `FILLED_BYTES` together. Without jobs, there is one empty part.
    """
    ends: dict[str, list[InputEnd]] = {job: [] for job in jobs}
    rows = connection.execute(statements.NEEDED_ENDS, (listed(jobs),)).fetchall() if jobs else []
    sizes = dict.fromkeys(jobs, 0)
    large: dict[str, list[str]] = {}
    stalling = causes(connection, {row[3] for row in rows if row[3]})
    for job, name, state, cause, detail, size, result in rows:
        if size and result is None and sizes[job] <= FILLED_BYTES:
            large.setdefault(job, []).append(name)
        elif size and result is None:
            ends[job].append(InputEnd(name, "done", None, NO_ROOM))
        elif state in SEEN:
            ends[job].append(InputEnd(name, SEEN[state], result, _explain(stalling[cause]) if cause else detail))
        sizes[job] += size or 0
    part: dict[str, list[InputEnd]] = {}
    part_bytes = 0
    for job, size in sizes.items():
        if part and part_bytes + size > FILLED_BYTES:
            yield _add_large(connection, part, large)
            part, part_bytes = {}, 0
        part[job], part_bytes = ends.pop(job), part_bytes + size
    yield _add_large(connection, part, large)


def _add_large(
    connection: Connection, ends: dict[str, list[InputEnd]], large: dict[str, list[str]]
) -> dict[str, list[InputEnd]]:
    if names := {name for job in ends for name in large.get(job, ())}:
        results = {name: result for name, _, result in connection.execute(statements.ENDS, (listed(names),))}
        for job, own in ends.items():
            own.extend(InputEnd(name, "done", results[name]) for name in large.get(job, ()))
    return ends


def _explain(cause: Cause) -> str:
    return f"dependency: {cause.error}"


def unfinished(connection: Connection, jobs: Collection[str]) -> list[tuple[str, State, int]]:
    return connection.execute(statements.UNFINISHED, (listed(jobs),)).fetchall()


def awaited(connection: Connection, job: str) -> list[tuple[str, str]]:
    ready = (name for name, state, _ in unfinished(connection, [job]) if name != job and status_of(state) == "ready")
    return sorted(connection.execute(statements.TASKS, (listed(ready),)))


def reach(connection: Connection, change: Change, jobs: Collection[str]) -> int:
    if change == "cancel":
        first = [job for job, _, _ in unfinished(connection, jobs)]
    elif change == "purge":
        first = list(jobs)
    else:
        first = [step.job for step in steps(connection, jobs).values() if step.state == "dead"]
    statement = statements.REVIVED_WITH if change == "replay" else statements.CANCELLED_WITH
    reached = {*first, *(job for job, _ in connection.execute(statement, (listed(first),)))}
    return len(reached.difference(jobs if change == "cancel" else first))


def links(connection: Connection, job: str) -> Links | None:
    if (step := steps(connection, [job]).get(job)) is None:
        return None
    return Links(
        flow=step.flow,
        waits_for=_neighbours(connection.execute(statements.WAITS_FOR, (job,)).fetchall()),
        needed_by=_neighbours(connection.execute(statements.NEEDED_BY, (job,)).fetchall()),
        cause=causes(connection, [step.cause])[step.cause] if step.cause else None,
        is_open=bool(connection.execute(statements.IS_OPEN, (step.flow,)).fetchone()[0]),
    )


def _neighbours(rows: list[tuple[str, str, State]]) -> Neighbours:
    jobs = [LinkedJob(job, task, status_of(state)) for job, task, state in rows]
    counts = Counter[tuple[str, Status]]((job.task, job.status) for job in jobs)
    return Neighbours(
        [Count(task, status, number) for (task, status), number in sorted(counts.items())],
        nsmallest(MOST_LISTED, jobs, key=lambda job: _URGENCY[job.status]),
    )


def summary(connection: Connection, prefix: str, *, is_thorough: bool) -> FlowSummary:
    flows, jobs, pending, stalled_flows, stalled = connection.execute(statements.SUMMARY, (prefix,)).fetchone()
    letters = connection.execute(statements.SOME_CAUSES, (prefix, MOST_CAUSES)).fetchall() if stalled else []
    scope = {"namespace": prefix, "most": MOST_CAUSES - len(letters)}
    held_flows, held_up = 0, 0
    if pending and is_thorough:
        held_flows, held_up = connection.execute(statements.HELD_UP_SUMMARY, scope).fetchone()
    letters += connection.execute(statements.HELD_UP_CAUSES, scope).fetchall() if held_flows else []
    return FlowSummary(
        unfinished_flows=flows,
        unfinished_jobs=jobs,
        pending_jobs=pending,
        stalled_flows=stalled_flows + held_flows,
        stalled_jobs=stalled,
        held_up_jobs=held_up,
        causes=list(causes(connection, [job for (job,) in letters if job]).values()),
    )


def progress(connection: Connection, jobs: Collection[str]) -> dict[str, Progress]:
    """Return the ended jobs out of all, with a note such as "3 dead", for those jobs that have a step.

    Every child of a fan-out is an input of its parent, so the parent's step counts them all. The counts of nested
    fan-outs are added, at any depth. That costs one row for each of those, and nothing for other children.
    """
    found = steps(connection, jobs)
    wanted = list(found)
    parents: dict[str, str] = {}
    if fan_outs := [step.job for step in found.values() if step.has_fanned_out]:
        parents.update(connection.execute(statements.INNER_FAN_OUTS, (listed(fan_outs),)).fetchall())
        found |= steps(connection, parents)
    counts = {job: [step.inputs, step.awaited, step.dead, step.cancelled] for job, step in found.items()}
    missing = Counter(parents.values())
    complete = [job for job in parents if not missing[job]]
    while complete:
        job = complete.pop()
        parent = parents[job]
        for index, count in enumerate(counts.get(job, ())):  # a new leader may not have read the job yet
            counts[parent][index] += count
        missing[parent] -= 1
        if not missing[parent] and parent in parents:
            complete.append(parent)
    return {job: _describe_progress(*counts[job]) for job in wanted}


def _describe_progress(total: int, awaited: int, dead: int, cancelled: int) -> Progress:
    note = ", ".join(f"{count} {name}" for name, count in (("dead", dead), ("cancelled", cancelled)) if count)
    return Progress(total - awaited, total, note)
