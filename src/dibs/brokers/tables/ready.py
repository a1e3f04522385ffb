"""Finds the jobs that have been ready longest, in a file with the ledger's tables.

It reads only the front of a queue at each priority, so its cost does not grow with the backlog.
"""
# ruff: noqa: S608 -- built from constants

from dibs.brokers.tables import states
from dibs.brokers.tables.connection import Connection

#: Jobs read per priority. More than one, because a job that was delayed keeps its early position.
_FRONT = 1000

# Served by dibs_ready, in its order.
NEXT_PRIORITY = f"SELECT max(priority) FROM dibs_jobs WHERE state = {states.READY} AND queue = ? AND priority < ?"
READY = f"""
SELECT id, enqueued, due FROM dibs_jobs
WHERE state = {states.READY} AND queue = ? AND priority = ? ORDER BY seq LIMIT ?
"""
# Served by dibs_by_due, in its order.
DUE = f"""
SELECT id, enqueued, due FROM dibs_jobs
WHERE state = {states.DELAYED} AND queue = ? AND due <= ? ORDER BY due LIMIT ?
"""
# Served by dibs_by_due, in its order.
PARKED = f"""
SELECT id, enqueued, due FROM dibs_jobs
WHERE state = {states.PARKED} AND queue = ? AND due BETWEEN ? AND ? ORDER BY due, seq LIMIT ?
"""


def parked_ranges(until: int) -> list[tuple[int, int]]:
    """Return the ranges of `due` of the parked jobs without a time, and with one up to `until`."""
    return [(0, 0), (1, until)]


def ready_times(
    connection: Connection, queue: str, *, now: int, extra: int = 0, with_parked: bool = False
) -> dict[str, int]:
    """Return when each job at the front of a queue became ready, by id. Jobs without a time are left out.

    Args:
        connection: to a file with the tables.
        queue: the name, with the namespace.
        now: in ms since 1970.
        extra: how many of the jobs the caller may discard.
        with_parked: include the due jobs at the gate.
    """
    limit = _FRONT + extra
    rows = connection.execute(DUE, (queue, now, limit)).fetchall()
    priority = 2**63 - 1
    while (priority := connection.execute(NEXT_PRIORITY, (queue, priority)).fetchone()[0]) is not None:
        rows += connection.execute(READY, (queue, priority, limit))
    for low, high in parked_ranges(now) if with_parked else ():
        rows += connection.execute(PARKED, (queue, low, high, limit))
    return {job_id: since for job_id, enqueued, due in rows if (since := max(enqueued or 0, due or 0)) > 0}
