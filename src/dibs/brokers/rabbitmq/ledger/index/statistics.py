"""Counts outcomes per minute and failures per group, and stores the groups of dead letters.

It writes within the index's open transaction. A record that was sent twice counts twice.
"""

import json
import sqlite3
from collections.abc import Iterable

from dibs.brokers.rabbitmq.ledger.entries import Interrupted, Settled
from dibs.brokers.rabbitmq.ledger.history.job import JobHistory
from dibs.brokers.tables.ledger import error_counts, letter_groups, queue_stats, task_sums
from dibs.brokers.tables.ledger.error_counts import Failed
from dibs.brokers.tables.states import DEAD
from dibs.ledger.periods import DAY, HOUR, oldest
from dibs.ledger.tally import KINDS, MinuteSums
from dibs.ledger.task_tally import TaskTally
from dibs.model.error_groups import kind_of

#: A message's enqueue time is rounded down to this many ms. The producer's ledger entry is exact.
_SECOND = 1000
#: An entry from further in the future has a wrong time, and is not counted.
_MOST_AHEAD = 6 * HOUR
#: The sums of tasks are folded after this many batches.
_FOLD_AFTER = 20
# Served by the index of the ids.
_SEQS = "SELECT id, seq FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))"


def count(
    connection: sqlite3.Connection,
    ended: Iterable[tuple[Settled, JobHistory]],
    cut_off: Iterable[Interrupted],
    now: int,
) -> None:
    """Add outcomes and interrupted runs to their minutes, within the open transaction. `now` is in ms since 1970."""
    tally, tasks, first = MinuteSums(), TaskTally(), oldest(HOUR, now)
    for run in cut_off:
        if run.at <= now + _MOST_AHEAD:
            tasks.add(run.task, run.started, run.ended, is_failed=False, now=now)
    for entry, job in ended:
        if not first <= entry.at <= now + _MOST_AHEAD or entry.reason == "dependency":  # one failure counts once
            continue
        outcome = "snooze" if entry.is_snooze else entry.outcome
        if entry.started is not None and entry.ended is not None:
            tasks.add(entry.task, entry.started, entry.ended, is_failed=outcome in {"retry", "dead"}, now=now)
        if entry.outcome not in KINDS and outcome != "fan-out":
            continue
        tally.add(
            entry.queue,
            outcome,
            entry.at,
            started=entry.started,
            ended=entry.ended,
            since=_since(entry, job),
        )
    # The backlog is not counted: the index cannot tell waiting jobs from running ones.
    if queue_stats.add(connection, tally):
        queue_stats.forget(connection, now)
    if tasks:
        task_sums.add(connection, "", tasks.take())
        if task_sums.count_new(connection) >= _FOLD_AFTER:
            task_sums.fold(connection, now)


def _since(entry: Settled, job: JobHistory) -> int | None:
    """Return when a first run could have started, or None for a later run or an inexact time."""
    if entry.attempt > 1 or entry.crashes:
        return None
    if job.outcomes.due is not None:
        return job.outcomes.due
    if entry.snoozes is not None and entry.snoozes[0] > entry.is_snooze:  # it had snoozed before this run
        return None
    if job.replayed:
        return job.replayed
    return None if job.enqueued is None or job.enqueued % _SECOND == 0 else job.enqueued


def count_failures(connection: sqlite3.Connection, ended: Iterable[tuple[Settled, JobHistory]], now: int) -> None:
    """Count the deaths and the failed runs among these outcomes, by group."""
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


def group_letters(connection: sqlite3.Connection, jobs: Iterable[JobHistory]) -> None:
    """Complete a write of these jobs."""
    dead = {job.id: job for job in jobs if job.outcomes.state == DEAD and job.outcomes.reason != "dependency"}
    if dead:
        seqs = connection.execute(_SEQS, (json.dumps(list(dead)),)).fetchall()
        letter_groups.add(connection, [(seq, _group_of(dead[job_id])) for job_id, seq in seqs])


def _group_of(job: JobHistory) -> str:
    error = None if job.call.is_private else job.outcomes.death_error
    return kind_of(job.call.task, job.outcomes.reason or "", error).id
