"""Writes a job's earlier runs (`dibs_runs`), and its progress and log (`dibs_notes`). Begins no transaction."""
# ruff: noqa: S608 -- built from constants

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from dibs.brokers.sql.workers import Receipt, Worker, receipts_of
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import insert_into
from dibs.brokers.tables.states import DEAD, RUNNING
from dibs.ledger.job_info import Note
from dibs.model.message import Delivery
from dibs.outcome import Run


class RunRow(NamedTuple):
    """A row of `dibs_runs`."""

    job: str
    attempt: int
    started: int
    ended: int
    worker: str
    outcome: str
    error: str | None


_ADD = insert_into("dibs_runs", RunRow._fields)
# Served by the primary key.
_ADD_INTERRUPTED = """
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome)
SELECT id, attempt, ?, ?, ?, 'interrupted' FROM dibs_jobs WHERE seq = ? AND receipt = ?
"""
_ADD_DEAD = f"""
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome, error)
SELECT id, attempt, started, ended, worker, 'dead', CASE WHEN private = 0 THEN coalesce(death_error, error) END
FROM dibs_jobs WHERE seq = ? AND id || '' = ? AND +state = {DEAD} AND started IS NOT NULL
"""
# Served by dibs_running: one worker's receipts are a range.
ADD_LOST = f"""
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome)
SELECT id, attempt, started, ?, ?, 'lost' FROM dibs_jobs
WHERE seq IN (SELECT seq FROM dibs_jobs WHERE state = {RUNNING} AND receipt BETWEEN ? AND ?
              ORDER BY receipt, seq LIMIT ?)
    AND started IS NOT NULL
"""
# Served by the primary key.
_ADD_ONE_LOST = """
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome)
SELECT id, attempt, started, ?, ?, 'lost' FROM dibs_jobs WHERE seq = ? AND receipt = ? AND started IS NOT NULL
"""
_LOG = "INSERT INTO dibs_notes (job, log) VALUES (?, ?) ON CONFLICT (job) DO UPDATE SET log = excluded.log"
_NOTE = """
INSERT INTO dibs_notes AS noted (job, progress, log)
SELECT ?, ?, ? WHERE EXISTS (SELECT 1 FROM dibs_jobs WHERE seq = ? AND receipt = ?)
ON CONFLICT (job) DO UPDATE
SET progress = coalesce(excluded.progress, noted.progress), log = coalesce(excluded.log, noted.log)
"""


def add(connection: Connection, runs: Iterable[RunRow]) -> None:
    """Record runs after which their jobs are retried."""
    connection.executemany(_ADD, runs)


def add_interrupted(connection: Connection, delivery: Delivery, run: Run, worker: str) -> None:
    """Record an interrupted run, if the delivery is still held."""
    connection.execute(_ADD_INTERRUPTED, (run.started, run.ended, worker, *delivery.receipt))


def add_lost(connection: Connection, worker: Worker, most: int, now: int) -> None:
    """Record the runs of a dead worker's first `most` jobs."""
    connection.execute(ADD_LOST, (now, worker.name, *receipts_of(worker.id), most))


def add_some_lost(connection: Connection, worker: Worker, receipts: Iterable[Receipt], now: int) -> None:
    """Record these runs of a dead worker."""
    connection.executemany(_ADD_ONE_LOST, [(now, worker.name, *receipt) for receipt in receipts])


def add_dead(connection: Connection, places: Iterable[tuple[int, str]]) -> None:
    """Record the last runs of dead letters. A last run is stored in the job's row, which a replay resets."""
    connection.executemany(_ADD_DEAD, places)


def store_logs(connection: Connection, logs: Iterable[tuple[str, Sequence[str]]]) -> None:
    """Store the log lines of each job id."""
    connection.executemany(_LOG, [(job_id, _encode_log(lines)) for job_id, lines in logs])


def store_notes(connection: Connection, notes: Iterable[tuple[Delivery, Note]]) -> None:
    """Store the progress and log of the deliveries that are still held."""
    values = [
        (
            delivery.message.id,
            None if note.progress is None else msgspec.json.encode(note.progress).decode(),
            None if note.log is None else _encode_log(note.log),
            *delivery.receipt,
        )
        for delivery, note in notes
        if note.progress is not None or note.log is not None
    ]
    connection.executemany(_NOTE, values)


def _encode_log(lines: Sequence[str]) -> str:
    return msgspec.json.encode(list(lines)).decode()
