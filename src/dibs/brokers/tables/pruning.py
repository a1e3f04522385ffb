"""Forgetting jobs: those that are over and past their time, and what is kept of a job beside its row."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Collection

from dibs.brokers.tables import tags

# Served by dibs_over.
_FORGETTABLE = """
SELECT seq, id FROM dibs_jobs WHERE state IN (4, 5) AND state >= 4 AND ended + keep < ? LIMIT ?
"""
_HAS_FORGETTABLE = "SELECT 1 FROM dibs_jobs WHERE state IN (4, 5) AND state >= 4 AND ended + keep < ? LIMIT 1"
# Served by the primary keys, dibs_runs_of and dibs_merges_into.
_FORGET = "DELETE FROM dibs_jobs WHERE seq IN (SELECT value FROM json_each(?))"
_HAS_LIVES = "SELECT EXISTS (SELECT 1 FROM dibs_runs) OR EXISTS (SELECT 1 FROM dibs_notes)"
_IN_USE = """
SELECT EXISTS (SELECT 1 FROM dibs_bodies), EXISTS (SELECT 1 FROM dibs_tags), EXISTS (SELECT 1 FROM dibs_merges)
"""
_FORGET_RUNS = "DELETE FROM dibs_runs WHERE job IN (SELECT value FROM json_each(?))"
_FORGET_NOTES = "DELETE FROM dibs_notes WHERE job IN (SELECT value FROM json_each(?))"
_FORGET_MERGES = "DELETE FROM dibs_merges WHERE job IN (SELECT value FROM json_each(?))"
_FORGET_BODIES = "DELETE FROM dibs_bodies WHERE job IN (SELECT value FROM json_each(?))"


def has_forgettable(connection: sqlite3.Connection, now: int) -> bool:
    """Tell whether there is anything for `prune` to do."""
    return connection.execute(_HAS_FORGETTABLE, (now,)).fetchone() is not None


def prune(connection: sqlite3.Connection, now: int, limit: int) -> int:
    """Forget at most `limit` jobs that were over longer ago than they are to be kept. Returns how many."""
    found = connection.execute(_FORGETTABLE, (now, limit)).fetchall()
    if found:
        connection.execute(_FORGET, (json.dumps([seq for seq, _ in found]),))
        forget(connection, [job_id for _, job_id in found])
    return len(found)


def forget(connection: sqlite3.Connection, ids: Collection[str]) -> None:
    """Forget all that there is beside the rows of these jobs, which are gone."""
    forget_lives(connection, ids)
    has_bodies, has_tags, has_merges = connection.execute(_IN_USE).fetchone()
    if has_tags:
        tags.remove(connection, ids)
    if has_merges:
        connection.execute(_FORGET_MERGES, (json.dumps(list(ids)),))
    if has_bodies:
        connection.execute(_FORGET_BODIES, (json.dumps(list(ids)),))


def forget_lives(connection: sqlite3.Connection, ids: Collection[str]) -> None:
    """Forget the runs, progress and log of these jobs."""
    if connection.execute(_HAS_LIVES).fetchone() == (0,):
        return  # as where no job fails and none says anything of itself: one look for all of them
    connection.execute(_FORGET_RUNS, (json.dumps(list(ids)),))
    forget_notes(connection, ids)


def forget_notes(connection: sqlite3.Connection, ids: Collection[str]) -> None:
    """Delete the progress and log of these jobs."""
    connection.execute(_FORGET_NOTES, (json.dumps(list(ids)),))
