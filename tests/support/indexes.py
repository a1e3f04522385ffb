"""Fills an index of RabbitMQ's ledger, and reads its tables."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.brokers.rabbitmq.ledger.index.index import Index
from dibs.brokers.tables import queries
from dibs.ledger.job_info import JobInfo

_ASKED = {
    "dibs_jobs": "id, queue, state, priority, due, attempt, crashes, enqueued, keep, started, ended, worker, task, "
    "content_type, error, reason, death_error, note, result, body",
    "dibs_runs": "job, attempt, started, ended, worker, outcome, error",
    "dibs_notes": "job, progress, log",
    "dibs_queues": "name",
}


def content(path: Path) -> dict[str, list[tuple[object, ...]]]:
    """Return what stands in the tables that are asked, without places in the line."""
    connection = sqlite3.connect(path)
    found = {
        table: sorted(connection.execute(f"SELECT {columns} FROM {table}").fetchall(), key=repr)
        for table, columns in _ASKED.items()
    }
    connection.close()
    return found


def tell(made: Index, said: Sequence[Entry], *, at_a_time: int = 7) -> None:
    """Have an index take in entries, so many to a message and a message at a time."""
    for start in range(0, len(said), at_a_time):
        made.apply([(made.next, entries.encode(said[start : start + at_a_time]))])


def info(made: Index, job_id: str) -> JobInfo | None:
    """Return what an index says of a job."""
    with closing(sqlite3.connect(made.path)) as connection:
        return queries.job(connection, job_id)
