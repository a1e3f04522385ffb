"""Counts outcomes per minute while the index is written. A record that was sent twice counts twice."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from dibs.brokers.rabbitmq.ledger.entries import Ended, Interrupted
from dibs.brokers.rabbitmq.ledger.history.job import JobHistory
from dibs.brokers.tables.ledger import history, task_sums
from dibs.ledger.periods import HOUR, oldest
from dibs.ledger.tally import KINDS, MinuteSums
from dibs.ledger.task_tally import TaskTally

#: A message's enqueue time is rounded down to this many ms. The producer's ledger entry is exact.
_SECOND = 1000
#: An entry from further in the future has a wrong time, and is not counted.
_MOST_AHEAD = 6 * HOUR
#: The sums of tasks are folded after this many batches.
_FOLD_AFTER = 20


def count(
    connection: sqlite3.Connection,
    ended: Iterable[tuple[Ended, JobHistory]],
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
    if history.add(connection, tally):
        history.forget(connection, now)
    if tasks:
        task_sums.add(connection, "", tasks.take())
        if task_sums.count_new(connection) >= _FOLD_AFTER:
            task_sums.fold(connection, now)


def _since(entry: Ended, job: JobHistory) -> int | None:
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
