"""Reads the times of many jobs. Begins and ends no transaction."""
# ruff: noqa: S608 -- built from constants

from __future__ import annotations

import json
from collections.abc import Collection

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import to_status
from dibs.brokers.tables.states import DUE, RUNNING
from dibs.ledger.timing import Timing

# Served by the index of the ids.
JOBS = f"""
SELECT id, state, {DUE}, enqueued, started, ended FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))
"""
# Served by dibs_runs_of.
_EARLIER_RUNS = """
SELECT job, started, ended FROM dibs_runs WHERE job IN (SELECT value FROM json_each(?)) AND started <= ended
"""


def read(connection: Connection, ids: Collection[str], now: int) -> dict[str, Timing]:
    """See `Ledger.timings`."""
    listed = (json.dumps(list(ids)),)
    jobs, earlier = connection.execute(JOBS, listed), connection.execute(_EARLIER_RUNS, listed)
    found = {}
    for job, state, due, enqueued, started, ended in jobs.fetchall():
        runs = ((started, now if state == RUNNING else ended or started),) if started and state >= RUNNING else ()
        found[job] = Timing(to_status(state, due, now), enqueued, runs)
    for job, started, ended in earlier.fetchall():
        if job in found:
            found[job].runs += ((started, ended),)
    return found
