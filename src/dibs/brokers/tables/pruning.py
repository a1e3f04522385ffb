"""Deletes finished jobs whose `keep` has passed, and the rows that belong to a deleted job. Begins no transaction."""
# ruff: noqa: S608 -- built from constants

import json
from collections.abc import Collection

from dibs.brokers.tables import journal, tags
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import CANCELLED, DONE

# Served by dibs_over.
_FORGETTABLE = f"""
SELECT seq, id FROM dibs_jobs WHERE state IN ({DONE}, {CANCELLED}) AND state >= {DONE} AND ended + keep < ? LIMIT ?
"""
_ENDED_BY = (
    f"SELECT seq, id FROM dibs_jobs WHERE state IN ({DONE}, {CANCELLED}) AND state >= {DONE} AND ended <= ? LIMIT ?"
)
_HAS_FORGETTABLE = (
    f"SELECT 1 FROM dibs_jobs WHERE state IN ({DONE}, {CANCELLED}) AND state >= {DONE} AND ended + keep < ? LIMIT 1"
)
# Served by the primary keys, dibs_runs_of and dibs_merges_into.
_FORGET = "DELETE FROM dibs_jobs WHERE seq IN (SELECT value FROM json_each(?))"
_HAS_LIVES = "SELECT EXISTS (SELECT 1 FROM dibs_runs) OR EXISTS (SELECT 1 FROM dibs_notes)"
_IN_USE = """
SELECT EXISTS (SELECT 1 FROM dibs_bodies), EXISTS (SELECT 1 FROM dibs_tags), EXISTS (SELECT 1 FROM dibs_merges),
       EXISTS (SELECT 1 FROM dibs_journal)
"""
_FORGET_RUNS = "DELETE FROM dibs_runs WHERE job IN (SELECT value FROM json_each(?))"
_FORGET_NOTES = "DELETE FROM dibs_notes WHERE job IN (SELECT value FROM json_each(?))"
_FORGET_MERGES = "DELETE FROM dibs_merges WHERE job IN (SELECT value FROM json_each(?))"
_FORGET_BODIES = "DELETE FROM dibs_bodies WHERE job IN (SELECT value FROM json_each(?))"


def has_forgettable(connection: Connection, now: int) -> bool:
    """Tell whether `prune` would delete a job."""
    return connection.execute(_HAS_FORGETTABLE, (now,)).fetchone() is not None


def prune(connection: Connection, now: int, limit: int) -> int:
    """Delete at most `limit` jobs whose `keep` has passed, and return their number."""
    return _delete(connection, connection.execute(_FORGETTABLE, (now, limit)).fetchall())


def prune_early(connection: Connection, ended: int, limit: int) -> int:
    """Do as `prune` for jobs that were done or cancelled by the time `ended`, whatever their `keep`."""
    return _delete(connection, connection.execute(_ENDED_BY, (ended, limit)).fetchall())


def _delete(connection: Connection, found: list[tuple[int, str]]) -> int:
    if found:
        connection.execute(_FORGET, (json.dumps([seq for seq, _ in found]),))
        forget(connection, [job_id for _, job_id in found])
    return len(found)


def forget(connection: Connection, ids: Collection[str]) -> None:
    """Delete the runs, notes, tags, merged calls, bodies and journals of these deleted jobs."""
    forget_lives(connection, ids)
    has_bodies, has_tags, has_merges, has_journals = connection.execute(_IN_USE).fetchone()
    if has_tags:
        tags.remove(connection, ids)
    if has_merges:
        connection.execute(_FORGET_MERGES, (json.dumps(list(ids)),))
    if has_bodies:
        connection.execute(_FORGET_BODIES, (json.dumps(list(ids)),))
    if has_journals:
        journal.delete(connection, ids)


def forget_lives(connection: Connection, ids: Collection[str]) -> None:
    """Delete the runs, progress and log of these jobs."""
    if connection.execute(_HAS_LIVES).fetchone() == (0,):
        return  # the usual case if no job fails or reports progress
    connection.execute(_FORGET_RUNS, (json.dumps(list(ids)),))
    forget_notes(connection, ids)


def forget_notes(connection: Connection, ids: Collection[str]) -> None:
    """Delete the progress and log of these jobs."""
    connection.execute(_FORGET_NOTES, (json.dumps(list(ids)),))
