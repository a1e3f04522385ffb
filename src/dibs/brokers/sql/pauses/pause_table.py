"""The table `dibs_pauses`, which lists the paused tasks, and the search for their jobs. Begins no transaction.

A *paused job* is an ordinary delayed or parked job with the receipt 0. So no claim reads it before its delay ends.
Workers extend that delay while the pause lasts, with `JobTable.reschedule`.

The times of a `PausedTask` are this machine's, and all others the database's. See `JobTable.skew`.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Literal

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import DELAYED, PARKED, WAITING
from dibs.model.message import now_ms
from dibs.model.pauses import PausedTask, in_force

#: A condition for the statements of a claim. All statements here are served by the primary key.
ANY = "EXISTS (SELECT 1 FROM dibs_pauses WHERE namespace >= '')"
_READ = "SELECT name, since, until FROM dibs_pauses WHERE namespace = ? ORDER BY name"
_STORE = """
INSERT INTO dibs_pauses (namespace, name, since, until) VALUES (?, ?, ?, ?)
ON CONFLICT (namespace, name) DO UPDATE SET since = excluded.since, until = excluded.until
"""
_REMOVE = "DELETE FROM dibs_pauses WHERE namespace = ? AND name = ?"
_ENDED = "FROM dibs_pauses WHERE namespace >= '' AND until <= ?"
_HAS_ENDED, _PRUNE = f"SELECT 1 {_ENDED}", f"DELETE {_ENDED}"

#: The longest delay of a paused job, in seconds. It waits that long at most after an interrupted resume.
LONGEST_DELAY = 3600.0

Kind = Literal["ready", "paused"]

#: The index ranges with the jobs of each kind. Paused jobs must be due by `:until`.
RANGES: dict[Kind, tuple[str, ...]] = {
    "ready": WAITING["ready"],
    "paused": tuple(
        f"state = {state} AND due BETWEEN :now AND :until AND +receipt = 0" for state in (DELAYED, PARKED)
    ),
}

# Served by dibs_ready and dibs_by_due. The limit bounds the jobs that are read, of whatever task.
FIND_JOBS = {
    part: f"""
        SELECT task, id FROM (SELECT task, id FROM dibs_jobs WHERE {part} AND queue = :queue LIMIT :most) AS found
        WHERE task IN (SELECT value FROM json_each(:tasks))"""  # noqa: S608 -- of constants
    for parts in RANGES.values()
    for part in parts
}
_ALL = 2**62


def read(connection: Connection, prefix: str, skew: int) -> dict[str, PausedTask]:
    """Return the pauses of a namespace that are in force, by task."""
    stored = [
        PausedTask(task=task, since=since - skew, until=None if until is None else until - skew)
        for task, since, until in connection.execute(_READ, (prefix,))
    ]
    return in_force(stored, now_ms())


def store(connection: Connection, prefix: str, skew: int, pause: PausedTask) -> None:
    """Store a pause in place of an earlier one of its task."""
    until = None if pause.until is None else pause.until + skew
    connection.execute(_STORE, (prefix, pause.task, pause.since + skew, until))


def remove(connection: Connection, prefix: str, task: str) -> None:
    """Delete the pause of a task, if it has one."""
    connection.execute(_REMOVE, (prefix, task))


def has_ended(connection: Connection, now: int) -> bool:
    """Tell whether `prune` would delete a pause."""
    return bool(connection.execute(_HAS_ENDED, (now,)).fetchall())


def prune(connection: Connection, now: int) -> None:
    """Delete the pauses of all namespaces that have ended. While any is stored, each claim reads the table."""
    connection.execute(_PRUNE, (now,))


def find_jobs(
    connection: Connection,
    kind: Kind,
    queues: Iterable[str],
    tasks: Collection[str],
    *,
    now: int,
    until: int = _ALL,
    most: int = _ALL,
) -> dict[str, list[str]]:
    """Return by task the ids of the jobs of this kind. Only the first `most` jobs of each index range are read."""
    found = defaultdict[str, list[str]](list)
    values = {"tasks": json.dumps(list(tasks)), "now": now, "until": until, "most": most}
    for queue in queues:
        for part in RANGES[kind]:
            for task, job_id in connection.execute(FIND_JOBS[part], {**values, "queue": queue}):
                found[task].append(job_id)
    return found
