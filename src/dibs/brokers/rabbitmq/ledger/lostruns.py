"""Runs that were lost with their workers: they started, and another run followed instead of their end.

These runs are recomputed from all known entries whenever their job gets a new entry, so the result does not depend on
the order of the entries. The tables are defined in `index.py`.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable

from dibs.brokers.rabbitmq.ledger.history import READY, Beginning, JobHistory

# Both are served by dibs_runs_of.
_ENDED = """
SELECT attempt, started, ended, worker FROM dibs_runs WHERE job = ? AND outcome <> 'lost' AND ifnull(ended, 0) >= ?
"""
_FORGET = "DELETE FROM dibs_runs WHERE job = ? AND outcome = 'lost'"
_PUT = """
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome, error) VALUES (?, ?, ?, ?, ?, ?, ?)
"""


def find(connection: sqlite3.Connection, job: JobHistory) -> None:
    """Tell an account which of its runs that began were lost; those that ended it need not remember."""
    if not job.had_begun:
        return
    ended = [run[:4] for run in (*job.runs, job.last_run) if run is not None]
    ended += connection.execute(_ENDED, (job.id, job.forget_runs_before)).fetchall()
    over = {_beginning_of(run, job.begun) for run in ended}
    unfinished = [begun for begun in job.begun if begun not in over]
    # A finished beginning stays if its end could otherwise be taken for that of an unfinished one.
    confusable = {(attempt, worker) for attempt, _, worker in unfinished}
    job.begun = [begun for begun in job.begun if (begun[0], begun[2]) in confusable]
    moments = {job.replayed, *(run[1] for run in ended), *(begun[1] for begun in unfinished)}
    if job.state != READY:
        moments.add(job.started or job.ended or 0)
    job.lost = []
    for attempt, started, worker in unfinished:
        if later := [moment for moment in moments if moment > started]:
            job.lost.append((attempt, started, min(later), worker, "lost", None))


def _beginning_of(run: tuple[int, int, int | None, str], begun: Iterable[Beginning]) -> Beginning | None:
    """Return the last beginning before a run's end: a restarted container repeats an attempt under the same name."""
    attempt, started, ended, worker = run
    candidates = (each for each in begun if (each[0], each[2]) == (attempt, worker))
    return max((each for each in candidates if each[1] <= started or each[1] < (ended or 0)), default=None)


def store(connection: sqlite3.Connection, jobs: Collection[JobHistory]) -> None:
    """Store what `find` found of these accounts."""
    connection.executemany(_FORGET, [(job.id,) for job in jobs])
    connection.executemany(_PUT, [(job.id, *run) for job in jobs for run in job.lost])
