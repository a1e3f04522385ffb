"""Finds out whether the database accepts jobs, by storing a few and rolling them back."""

from __future__ import annotations

from collections.abc import Iterable

from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import Transaction
from dibs.model.message import Message, new_id, now_ms


def try_jobs(session: Session, bodies: Iterable[bytes]) -> None:
    """Raise what an enqueue would raise. Call it in a write transaction, which it leaves unchanged."""
    now, connection = now_ms(), session.connection
    jobs = [Message(id=new_id(now), queue="default", task="dibs.trial", body=body, enqueued=now) for body in bodies]
    connection.execute("SAVEPOINT trial").fetchall()  # an engine may begin the transaction only at the first result
    Transaction(connection, session.jobs).enqueue([NewJobs(jobs, "")])
    connection.execute("ROLLBACK TO trial")
