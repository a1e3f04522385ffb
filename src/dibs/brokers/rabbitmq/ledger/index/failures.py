"""Counts failures by group, and stores the groups of dead letters, within the index's open transaction."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Collection, Iterable

from dibs.brokers.rabbitmq.ledger.entries import Ended
from dibs.brokers.rabbitmq.ledger.history.job import JobHistory
from dibs.brokers.tables import pruning
from dibs.brokers.tables.ledger import error_counts, letter_groups
from dibs.brokers.tables.ledger.error_counts import Failed
from dibs.brokers.tables.states import DEAD
from dibs.ledger.periods import DAY
from dibs.model.error_groups import kind_of

# Served by the index of the ids.
_SEQS = "SELECT id, seq FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))"


def count(connection: sqlite3.Connection, ended: Iterable[tuple[Ended, JobHistory]], now: int) -> None:
    """Count the deaths and the failed runs among these outcomes. A record that was sent twice counts twice."""
    failures = []
    for entry, _ in ended:
        is_dead = entry.outcome == "dead" and entry.reason != "dependency"
        if is_dead or (entry.outcome == "retry" and entry.started is not None and not entry.is_snooze):
            at = entry.at if entry.ended is None else entry.ended
            error = None if entry.is_private else entry.error
            if 0 <= at <= now + DAY:
                kind = kind_of(entry.task, (entry.reason or "") if is_dead else None, error)
                failures.append(Failed(kind, entry.id, entry.queue, at, error, is_dead))
    if failures:
        error_counts.add(connection, failures, prefix="", now=now)


def group_letters(connection: sqlite3.Connection, jobs: Iterable[JobHistory], deleted: Collection[int]) -> None:
    """Complete a write of these jobs, which has also deleted the rows with the `seq` in `deleted`."""
    pruning.forget_letters(connection, deleted)
    dead = {job.id: job for job in jobs if job.outcomes.state == DEAD and job.outcomes.reason != "dependency"}
    if dead:
        seqs = connection.execute(_SEQS, (json.dumps(list(dead)),)).fetchall()
        letter_groups.add(
            connection, [(seq, dead[job_id].outcomes.ended or 0, _group_of(dead[job_id])) for job_id, seq in seqs]
        )


def _group_of(job: JobHistory) -> str:
    error = None if job.call.is_private else job.outcomes.death_error
    return kind_of(job.call.task, job.outcomes.reason or "", error).id
