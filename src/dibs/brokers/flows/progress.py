"""The progress of jobs that wait.

Every child of a fan-out is an input of its parent, so the parent's step counts them all. The progress adds the counts
of the fan-outs among them, at any depth. It costs one row for each of those, and nothing for other children.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from dibs.brokers.flows import reading, statements
from dibs.brokers.tables.connection import Connection
from dibs.ledger.job_info import Progress


def read(connection: Connection, jobs: Collection[str]) -> dict[str, Progress]:
    """Return the ended jobs out of all, with a note such as "3 dead", for those jobs that have a step."""
    steps = reading.steps(connection, jobs)
    wanted = list(steps)
    parents: dict[str, str] = {}
    if fan_outs := [step.job for step in steps.values() if step.has_fanned_out]:
        parents.update(connection.execute(statements.INNER_FAN_OUTS, (reading.listed(fan_outs),)).fetchall())
        steps |= reading.steps(connection, parents)
    counts = {job: [step.inputs, step.awaited, step.dead, step.cancelled] for job, step in steps.items()}
    missing = Counter(parents.values())
    complete = [job for job in parents if not missing[job]]
    while complete:
        job = complete.pop()
        parent = parents[job]
        for index, count in enumerate(counts.get(job, ())):  # a new owner may not have read the job yet
            counts[parent][index] += count
        missing[parent] -= 1
        if not missing[parent] and parent in parents:
            complete.append(parent)
    return {job: _describe(*counts[job]) for job in wanted}


def _describe(total: int, awaited: int, dead: int, cancelled: int) -> Progress:
    note = ", ".join(f"{count} {name}" for name, count in (("dead", dead), ("cancelled", cancelled)) if count)
    return Progress(total - awaited, total, note)
