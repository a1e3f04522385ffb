"""Reads the stored arguments or the times of many jobs, for lists and searches. Begins and ends no transaction."""
# ruff: noqa: S608 -- built from constants

import json
from collections.abc import Collection, Sequence
from typing import Any

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import FITS, HEADERS, to_status
from dibs.brokers.tables.states import RUNNING
from dibs.brokers.tables.tags import read_headers
from dibs.ledger.job_info import Calls
from dibs.ledger.timing import Timing
from dibs.model.body import as_written

#: The rows of one read. Other threads wait for its connection, and each row may have 16 KiB.
AT_ONCE = 2000
#: A scan also returns these rows, so that a read ends soon even if few jobs are selected.
IS_MILESTONE = "seq % 61 = 0"

#: The fields of a `StoredCall`. A milestone that is not selected has no id. A large body is empty in its row.
COLUMNS = f"""
seq, CASE WHEN NOT {IS_MILESTONE} OR {FITS} THEN id END, task, {HEADERS},
CASE WHEN private = 0 AND task IS NOT NULL AND task NOT IN (SELECT value FROM json_each(:skipped)) THEN body END
"""
# In the order of the primary key.
NEWEST = f"""
SELECT {COLUMNS} FROM dibs_jobs WHERE seq < :before AND ({IS_MILESTONE} OR {FITS}) ORDER BY seq DESC LIMIT :rows
"""
# Served by the primary key. CASE rules out the indexes of the queues.
AMONG = f"""
SELECT {COLUMNS} FROM dibs_jobs WHERE seq IN (SELECT value FROM json_each(:seqs))
AND CASE WHEN {FITS} THEN 1 END = 1 ORDER BY seq DESC
"""
# Served by the index of the ids.
BODIES = "SELECT id, body, headers FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?)) AND private = 0"

# Served by the index of the ids.
TIMED_JOBS = """
SELECT id, state, due, enqueued, started, ended FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))
"""
# Served by dibs_runs_of.
_EARLIER_RUNS = """
SELECT job, started, ended FROM dibs_runs WHERE job IN (SELECT value FROM json_each(?)) AND started <= ended
"""


def calls(connection: Connection, wanted: dict[str, Any], few: Sequence[int] | None) -> Calls:
    """Return the next calls below `before`. `wanted` and `few` come from `queries.plan_scan`."""
    if few is None:
        rows = connection.execute(NEWEST, wanted | {"rows": AT_ONCE}).fetchall()
        return Calls([row for row in rows if row[1] is not None], rows[-1][0] if len(rows) == AT_ONCE else None)
    left = [seq for seq in few if seq < wanted["before"]]
    rows = connection.execute(AMONG, wanted | {"seqs": json.dumps(left[:AT_ONCE])}).fetchall()
    return Calls(rows, left[AT_ONCE - 1] if len(left) > AT_ONCE else None)


def bodies(connection: Connection, ids: Collection[str]) -> dict[str, bytes]:
    """See `Ledger.bodies`."""
    rows = connection.execute(BODIES, (json.dumps(list(ids)),)).fetchall()
    return {job_id: as_written(body, read_headers(headers)) for job_id, body, headers in rows}


def timings(connection: Connection, ids: Collection[str], now: int) -> dict[str, Timing]:
    """See `Ledger.timings`."""
    listed = (json.dumps(list(ids)),)
    jobs, earlier = connection.execute(TIMED_JOBS, listed), connection.execute(_EARLIER_RUNS, listed)
    found = {}
    for job, state, due, enqueued, started, ended in jobs.fetchall():
        runs = ((started, now if state == RUNNING else ended or started),) if started and state >= RUNNING else ()
        found[job] = Timing(to_status(state, due, now), enqueued, runs)
    for job, started, ended in earlier.fetchall():
        if job in found:
            found[job].runs += ((started, ended),)
    return found
