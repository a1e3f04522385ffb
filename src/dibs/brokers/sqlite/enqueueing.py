"""Inserts the jobs of sends in an open write transaction: plain jobs by the fast path, and others by `Transaction`.

A process loads the transitions only when it first needs them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sqlite.fast_path import FAULTS, insert_fast
from dibs.brokers.sqlite.session import job_table
from dibs.brokers.sqlite.storage.errors import is_uncertain
from dibs.brokers.tables.connection import Connection
from dibs.errors import BrokerError, DibsError, HandoverUncertain

if TYPE_CHECKING:
    from dibs.brokers.sql.transitions import Transaction

#: Does as `Transaction.enqueue`.
Insert = Callable[[Sequence[NewJobs]], None]


def choose_insert(connection: Connection, sends: Sequence[NewJobs]) -> Insert:
    """Return the function that inserts these sends. It may have to be imported, so do not hold the write lock yet."""
    if any(send.rows for send in sends):
        return transitions(connection).enqueue
    return lambda group: insert_fast(connection, chain.from_iterable(send.fast_rows for send in group))


def insert_each(
    connection: Connection, insert: Insert, sends: Sequence[NewJobs], path: Path
) -> list[DibsError | None]:
    """Insert each send whole or not at all, and return its error. The transaction can continue either way."""
    connection.execute("SAVEPOINT sends")
    try:
        insert(sends)
    except FAULTS:
        connection.execute("ROLLBACK TO sends")  # one send is at fault, so store each separately
        return [transitions(connection).enqueue_or_refuse(send, str(path)) for send in sends]
    connection.execute("RELEASE sends")
    return [None] * len(sends)


def transitions(connection: Connection) -> Transaction:
    """Return the transitions on this connection. They wake no worker."""
    from dibs.brokers.sql.transitions import Transaction  # noqa: PLC0415 -- plain jobs do not need it

    return Transaction(connection, job_table())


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
