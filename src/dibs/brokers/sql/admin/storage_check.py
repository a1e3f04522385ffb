"""Finds out whether the database accepts jobs, by storing a few and rolling them back."""

from collections.abc import Callable, Iterable, Sequence

from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.tables.connection import Connection
from dibs.model.message import Message, new_id, now_ms


def try_jobs(connection: Connection, enqueue: Callable[[Sequence[NewJobs]], None], bodies: Iterable[bytes]) -> None:
    """Raise what an enqueue would raise. Call it in a write transaction, which it leaves unchanged."""
    now = now_ms()
    jobs = [Message(id=new_id(now), queue="default", task="dibs.trial", body=body, enqueued=now) for body in bodies]
    connection.execute("SAVEPOINT trial").fetchall()  # an engine may begin the transaction only at the first result
    enqueue([NewJobs(jobs, "")])
    connection.execute("ROLLBACK TO trial")
