"""Finds the waiting jobs of paused tasks. `JobTable.reschedule` changes them.

A job of a paused task is *set aside*: it is an ordinary delayed job with the receipt 0. So no claim reads it, and a
version that knows no pauses runs it when its delay ends. Workers extend that delay while the pause lasts.
Times are the database's. Begins no transaction.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Literal

from dibs.brokers.sql.job_table import WAITING
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import DELAYED, PARKED

#: The longest delay of a job that is set aside, in seconds. It waits that long at most after a rollback.
LONGEST = 3600.0

Kind = Literal["ready", "aside"]

#: The index ranges with the jobs of each kind. Those that are set aside must be due by `:until`.
RANGES: dict[Kind, tuple[str, ...]] = {
    "ready": WAITING["ready"],
    "aside": (
        f"state = {DELAYED} AND due BETWEEN :now AND :until AND +receipt = 0",
        f"state = {DELAYED} AND due BETWEEN {PARKED} + :now AND {PARKED} + :until AND +receipt = 0",
    ),
}

# Served by dibs_ready and dibs_delayed. The limit bounds the jobs that are read, of whatever task.
FIND = {
    part: f"""
        SELECT task, id FROM (SELECT task, id FROM dibs_jobs WHERE {part} AND queue = :queue LIMIT :most) AS found
        WHERE task IN (SELECT value FROM json_each(:tasks))"""  # noqa: S608 -- of constants
    for parts in RANGES.values()
    for part in parts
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
