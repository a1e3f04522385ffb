"""Runs that were lost with their workers: they started, and another run followed instead of their end.

These runs are recomputed from all known entries whenever their job gets a new entry, so the result does not depend on
the order of the entries. The tables are defined in `index.py`.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection

from dibs.brokers.rabbitmq.ledger.history.job import JobHistory
from dibs.brokers.tables.states import READY

# Both are served by dibs_runs_of.
_ENDED = """
SELECT attempt, started, ended, worker FROM dibs_runs WHERE job = ? AND outcome <> 'lost' AND ifnull(ended, 0) >= ?
"""
_FORGET = "DELETE FROM dibs_runs WHERE job = ? AND outcome = 'lost'"
_PUT = """
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome, error) VALUES (?, ?, ?, ?, ?, ?, ?)
"""


def find(connection: sqlite3.Connection, job: JobHistory) -> None:
    """Compare the job's unfinished runs with its stored runs. See `Runs.find_lost`."""
    if not job.runs.had_begun:
        return
    outcomes = job.outcomes
    finished = connection.execute(_ENDED, (job.id, job.runs.valid_from)).fetchall()
    if outcomes.last_run is not None:
        finished.append(outcomes.last_run[:4])
    events = [job.replayed]
    if outcomes.state != READY:
        events.append(outcomes.started or outcomes.ended or 0)
    job.runs.find_lost(finished, events)


def store(connection: sqlite3.Connection, jobs: Collection[JobHistory]) -> None:
    """Replace the lost runs of these jobs with the result of `find`."""
    connection.executemany(_FORGET, [(job.id,) for job in jobs])
    connection.executemany(_PUT, [(job.id, *run) for job in jobs for run in job.runs.lost])
