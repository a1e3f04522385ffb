"""Finds out whether the database accepts a job, by storing one and rolling it back."""

from __future__ import annotations

from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import Transaction
from dibs.model.message import Message, new_id, now_ms

#: More than most jobs have, and too few for a database to compress them.
_BODY = b" " * 1024


def try_job(session: Session) -> None:
    """Raise what an enqueue would raise. Call it in a write transaction, which it leaves unchanged."""
    now, connection = now_ms(), session.connection
    job = Message(id=new_id(now), queue="default", task="dibs.trial", body=_BODY, enqueued=now)
    connection.execute("SAVEPOINT trial").fetchall()  # an engine may begin the transaction only at the first result
    Transaction(connection, session.jobs).enqueue([NewJobs([job], "")])
    connection.execute("ROLLBACK TO trial")
