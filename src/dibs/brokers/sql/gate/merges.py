"""The table `dibs_merges`, which leads from the id of a merged call to its job for as long as that job is kept."""

import json
from collections.abc import Collection, Mapping
from functools import partial

from dibs.brokers.tables import queries
from dibs.brokers.tables.connection import Connection
from dibs.ledger.job_info import Ending

_STORE = "INSERT INTO dibs_merges (call, job) VALUES (?, ?) ON CONFLICT (call) DO UPDATE SET job = excluded.job"
# Served by the primary key and the index of the ids.
RESOLVE = """
SELECT call, job FROM dibs_merges
WHERE call IN (SELECT value FROM json_each(?)) AND NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE id = call)
"""
# Served by dibs_merges_into and the index of the ids.
_REDIRECT = "UPDATE dibs_merges SET job = ?2 WHERE job = ?1"


def store(connection: Connection, merged: Mapping[str, str]) -> None:
    """Record the job of each merged call."""
    if merged:
        connection.executemany(_STORE, merged.items())


def redirect(connection: Connection, merged: Mapping[str, str]) -> None:
    """Do as `store` for jobs into which calls may have been merged."""
    connection.executemany(_REDIRECT, merged.items())
    store(connection, merged)


def resolve(connection: Connection, ids: Collection[str]) -> dict[str, str]:
    """Return the id of the job for each id. That is the id itself, unless it belongs only to a merged call."""
    return {each: each for each in ids} | dict(connection.execute(RESOLVE, (json.dumps(list(ids)),)))


def outcomes(
    connection: Connection, ids: Collection[str], *, prefix: str, missing: Ending | None, may_cut: bool = False
) -> dict[str, Ending | None]:
    """Do as `queries.outcomes`. A worker may merge a call after its caller has begun to wait, so follow merges."""
    read = partial(queries.outcomes, connection, prefix=prefix, missing=missing, may_cut=may_cut)
    found = read(ids)
    if not (gone := [job_id for job_id, ending in found.items() if ending is missing]):
        return found
    merged = {call: job_id for call, job_id in resolve(connection, gone).items() if call != job_id}
    ended = read(set(merged.values())) if merged else {}
    unmerged = {job_id: ending for job_id, ending in found.items() if job_id not in merged}
    return unmerged | {call: ended[job_id] for call, job_id in merged.items() if job_id in ended}
