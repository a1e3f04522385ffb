"""The statements that change when waiting jobs start: for a paused task, an early retry, or a replay with a rate.

A job of a paused task is *set aside*: it is an ordinary delayed job with the receipt 0. So no claim reads it, and a
version that knows no pauses runs it when its delay ends. Workers extend that delay while the pause lasts.
Times are the database's. Begins no transaction.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Literal

from dibs.brokers.sql.job_table import WAITING
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import DUE, PARKED, STALLED

#: The longest delay of a job that is set aside, in seconds. It waits that long at most after a rollback.
LONGEST = 3600.0

Kind = Literal["ready", "aside"]
Change = Literal["set aside", "resume", "retry", "spread"]

#: The index ranges with the jobs of each kind. Those that are set aside must be due by `:until`.
RANGES: dict[Kind, tuple[str, ...]] = {
    "ready": (*WAITING["ready"], "state = 1 AND due <= :now"),
    "aside": (
        "state = 1 AND due BETWEEN :now AND :until AND +receipt = 0",
        f"state = 1 AND due BETWEEN {PARKED} + :now AND {PARKED} + :until AND +receipt = 0",
    ),
}
#: The jobs to which each change applies. A job may have moved on since it was found.
CONDITIONS: dict[Change, str] = {
    "set aside": f"+state < 2 AND (+state = 0 OR +receipt = 0 OR coalesce({DUE}, 0) <= :now)",
    "resume": "+state = 1 AND +receipt = 0",
    "retry": f"+state = 1 AND +due < {STALLED} AND receipt IS NULL",
    "spread": "+state = 0",
}

# Served by dibs_ready and dibs_delayed. The limit bounds the jobs that are read, of whatever task.
FIND = {
    part: f"""
        SELECT task, id FROM (SELECT task, id FROM dibs_jobs WHERE {part} AND queue = :queue LIMIT :most) AS found
        WHERE task IN (SELECT value FROM json_each(:tasks))"""  # noqa: S608 -- of constants
    for parts in RANGES.values()
    for part in parts
}
# Served by the index of the ids.
MOVE = {
    change: f"""
        UPDATE dibs_jobs SET state = :state, due = :due, receipt = :receipt
        WHERE id IN (SELECT value FROM json_each(:ids)) AND {condition} RETURNING id, queue"""  # noqa: S608
    for change, condition in CONDITIONS.items()
}
_ALL = 2**62


def find(
    connection: Connection,
    kind: Kind,
    queues: Iterable[str],
    tasks: Collection[str],
    *,
    now: int,
    until: int = PARKED // 2,
    most: int = _ALL,
) -> dict[str, list[str]]:
    """Return by task the ids of the jobs of this kind. Only the first `most` jobs of each index range are read."""
    found = defaultdict[str, list[str]](list)
    values = {"tasks": json.dumps(list(tasks)), "now": now, "until": until, "most": most}
    for queue in queues:
        for part in RANGES[kind]:
            for task, job_id in connection.execute(FIND[part], {**values, "queue": queue}):
                found[task].append(job_id)
    return found


def move(
    connection: Connection, change: Change, dues: Iterable[tuple[int, Sequence[str]]], now: int
) -> dict[str, str]:
    """Give jobs new due times. `dues` has each time with its ids. Return the queue of each changed job by its id."""
    values = {"now": now, "receipt": 0 if change == "set aside" else None}
    moved: dict[str, str] = {}
    # All are started before the first is read, so they take one round trip.
    for cursor in [
        connection.execute(MOVE[change], {**values, "state": int(due > now), "due": due, "ids": json.dumps(ids)})
        for due, ids in dues
    ]:
        moved.update(cursor.fetchall())
    return moved
