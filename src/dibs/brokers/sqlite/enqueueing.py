"""Inserts the jobs of sends in an open write transaction: by the fast path, or by `Transaction` for keys and flows.

A signal handler or finalizer may enqueue, and may be unable to import. So only keys and flows need an import here,
and an app with keys has made it before: see `Scheme.load_gate`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sqlite.fast_path import FAULTS, FastEnqueue
from dibs.brokers.sqlite.storage.errors import is_uncertain
from dibs.brokers.tables.connection import Connection
from dibs.errors import BrokerError, DibsError, HandoverUncertain
from dibs.model.keys import KEYS
lazy from dibs.brokers.sql.transitions import Transaction
lazy from dibs.brokers.sqlite.tables.job_table import JOBS


class Inserter(Protocol):
    """The methods of `Transaction` that store new jobs."""

    def enqueue(self, sends: Sequence[NewJobs]) -> None: ...
    def explain(self, fault: Exception, send: NewJobs, location: str) -> DibsError: ...


def choose_inserter(connection: Connection, sends: Sequence[NewJobs]) -> Inserter:
    """Return the inserter for these sends. It may have to be imported, so do not hold the write lock yet."""
    if not any(send.rows and (send.members or any(KEYS in each.headers for each in send.messages)) for send in sends):
        return FastEnqueue(connection)
    return Transaction(connection, JOBS)


def insert_each(
    connection: Connection, inserter: Inserter, sends: Sequence[NewJobs], path: Path
) -> list[DibsError | None]:
    """Insert each send whole or not at all, and return its error. The transaction can continue either way."""
    errors: list[DibsError | None] = [None] * len(sends)
    connection.execute("SAVEPOINT sends")
    try:
        inserter.enqueue(sends)
    except FAULTS as fault:
        connection.execute("ROLLBACK TO sends")
        if len(sends) == 1:
            errors = [inserter.explain(fault, sends[0], str(path))]
        else:  # one send is at fault, so store each separately
            errors = [insert_each(connection, inserter, [send], path)[0] for send in sends]
    connection.execute("RELEASE sends")
    return errors


def outcome_of(jobs: NewJobs, path: Path, error: DibsError) -> DibsError:
    """Return the error of a commit, or `HandoverUncertain` if the jobs may be stored."""
    is_doubtful = isinstance(error, BrokerError) and is_uncertain(error)
    return uncertain(jobs, path, error.__cause__) if is_doubtful else error


def uncertain(jobs: NewJobs, path: Path, cause: BaseException | None) -> HandoverUncertain:
    """Return the error for jobs whose commit may have reached the disk."""
    doubt = HandoverUncertain(
        f"The disk of {path} failed during a commit ({cause}), so the jobs may or may not be stored. "
        "Check the system log and the free space, then enqueue them again with the same ids.",
        ids=jobs.ids,
    )
    doubt.__cause__ = cause
    return doubt
