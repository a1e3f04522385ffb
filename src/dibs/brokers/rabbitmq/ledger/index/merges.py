"""The index's table of merged calls, which leads from the id of a call to the unique job that does its work."""

import json
import sqlite3
from collections.abc import Collection

from dibs.brokers.rabbitmq.ledger.entries import Merged

TABLES = (
    "CREATE TABLE dibs_index_merges (id TEXT PRIMARY KEY, job TEXT NOT NULL) STRICT, WITHOUT ROWID",
    "CREATE INDEX dibs_index_merged_into ON dibs_index_merges (job)",
)
_PUT = "INSERT OR REPLACE INTO dibs_index_merges VALUES (?, ?)"
# Served by dibs_index_merged_into, and the second also by dibs_index_gone.
_REDIRECT = "UPDATE dibs_index_merges SET job = ? WHERE job = ?"
_FORGET = """
DELETE FROM dibs_index_merges WHERE job IN (SELECT id FROM dibs_index_beside WHERE gone IS NOT NULL AND gone < ?)
"""
# Served by the primary key and the index of the ids.
_RESOLVE = """
SELECT id, job FROM dibs_index_merges AS merged
WHERE id IN (SELECT value FROM json_each(?)) AND NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE id = merged.id)
"""


def store(connection: sqlite3.Connection, entry: Merged) -> None:
    """Record a merge. The calls that were merged into this call follow it."""
    if entry.id != entry.into:
        connection.execute(_PUT, (entry.id, entry.into))
        connection.execute(_REDIRECT, (entry.into, entry.id))


def resolve(connection: sqlite3.Connection, ids: Collection[str]) -> dict[str, str]:
    """Return the job of each merged call. An id with a job of its own, as after a leader's crash, is left out."""
    return dict(connection.execute(_RESOLVE, (json.dumps(list(ids)),)))


def forget(connection: sqlite3.Connection, gone: int) -> None:
    """Forget the calls of the jobs whose number in `dibs_index_beside` is below `gone`."""
    connection.execute(_FORGET, (gone,))
