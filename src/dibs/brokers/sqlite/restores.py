"""Finds the running jobs that a restore has left without a holder.

SQLite's online restore replaces all rows while the files stay the same. It can remove the row of a live worker, and
bring back jobs as running that have ended since the backup.
"""
# ruff: noqa: S608 -- built from constants

from __future__ import annotations

import sqlite3
from pathlib import Path

from dibs.brokers.tables.states import RUNNING
from dibs.errors import StoreGone

# Served by dibs_running. Receipts below the first worker's belong to `dibs move`.
_UNREGISTERED = f"""
SELECT DISTINCT receipt >> ?1 FROM dibs_jobs
WHERE state = {RUNNING} AND receipt >= 1 << ?1 AND receipt >> ?1 NOT IN (SELECT id FROM dibs_workers)
"""
_RUNNING = f"SELECT seq, receipt FROM dibs_jobs WHERE state = {RUNNING} AND receipt BETWEEN ? AND ?"


def restored(path: Path) -> StoreGone:
    """Return the error for a worker whose row is gone."""
    return StoreGone(
        f"{path} no longer lists this worker. This happens when a backup is restored into a database that is in "
        "use. Restart the worker."
    )


def find_unregistered(connection: sqlite3.Connection, claim_bits: int) -> list[int]:
    """Return the ids of the workers that hold jobs but have no row."""
    return [worker for (worker,) in connection.execute(_UNREGISTERED, (claim_bits,))]


def find_running(connection: sqlite3.Connection, first: int, last: int) -> set[tuple[int, int]]:
    """Return the place and receipt of each running job in this range of receipts."""
    return set(connection.execute(_RUNNING, (first, last)))
