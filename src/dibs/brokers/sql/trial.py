"""Finds out whether the database accepts jobs, by storing a few and rolling them back."""

from __future__ import annotations

from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.transitions import Transaction
from dibs.model.message import Message, new_id, now_ms

#: Together they need a new page of 8 KiB. One job might fit into a gap that the next real one does not find.
_JOBS = 8
#: Too small for a database to compress it.
_BODY = b" " * 1024


def try_job(session: Session) -> None:
    """Raise what an enqueue would raise. Call it in a write transaction, which it leaves unchanged."""
    now, connection = now_ms(), session.connection
    jobs = [
        Message(id=new_id(now), queue="default", task="dibs.trial", body=_BODY, enqueued=now) for _ in range(_JOBS)
    ]
    connection.execute("SAVEPOINT trial").fetchall()  # an engine may begin the transaction only at the first result
    Transaction(connection, session.jobs).enqueue([NewJobs(jobs, "")])
    connection.execute("ROLLBACK TO trial")
