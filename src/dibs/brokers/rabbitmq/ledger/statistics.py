"""Counts outcomes per minute while the index is written. A record that was sent twice counts twice."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from dibs.brokers.rabbitmq.ledger.entries import Ended
from dibs.brokers.rabbitmq.ledger.history import JobHistory
from dibs.brokers.tables import history
from dibs.ledger.tally import KINDS, MinuteSums

#: A message's enqueue time is rounded down to this many ms. The producer's ledger entry is exact.
_SECOND = 1000


def count(connection: sqlite3.Connection, ended: Iterable[tuple[Ended, JobHistory]], now: int) -> None:
    """Add outcomes to their minutes, within the index's open transaction. `now` is in ms since 1970."""
    tally = MinuteSums()
    for entry, job in ended:
        if entry.at < now - history.KEPT or entry.at > now + history.KEPT or entry.outcome not in KINDS:
            continue
        if entry.reason == "dependency":  # one failure counts once
            continue
        tally.add(
            entry.queue,
            entry.outcome,
            entry.at,
            started=entry.started,
            ended=entry.ended,
            since=_since(entry, job),
        )
    # The backlog is not counted: the index cannot tell waiting jobs from running ones.
    if history.add(connection, tally):
        history.forget(connection, now)


def _since(entry: Ended, job: JobHistory) -> int | None:
    """Return when a first run could have started, or None for a later run or an inexact time."""
    if entry.attempt > 1 or entry.crashes:
        return None
    if job.due is not None:
        return job.due
    if job.replayed:
        return job.replayed
    return None if job.enqueued is None or job.enqueued % _SECOND == 0 else job.enqueued
