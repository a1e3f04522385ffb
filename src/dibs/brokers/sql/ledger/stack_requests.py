"""The table `dibs_stack_requests`, through which an operator asks a worker for the stack of a job.

A worker reads it whenever it looks for cancel requests, and answers in its status. Begins no transaction.
"""

import json

from dibs.brokers.sql import cancel_requests
from dibs.brokers.sql.workers import CLAIM_BITS
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import RUNNING

#: Each new request deletes those that are older than this many ms, so the table has only a few rows.
_KEPT = 60_000

_PRUNE = "DELETE FROM dibs_stack_requests WHERE asked < ?"
# Both are served by the primary key.
_REQUEST = """
INSERT INTO dibs_stack_requests (worker, job, asked) VALUES (?, ?, ?)
ON CONFLICT (worker, job) DO UPDATE SET asked = excluded.asked
"""
_OF_WORKER = "SELECT job, asked FROM dibs_stack_requests WHERE worker = ?"


def request(connection: Connection, job_id: str, *, prefix: str, now: int) -> list[int]:
    """Store a request if the job is running, and return the workers that must be woken."""
    found = connection.execute(cancel_requests.FIND, (json.dumps([job_id]), prefix)).fetchall()
    workers = [receipt >> CLAIM_BITS for _, state, receipt in found if state == RUNNING]
    connection.execute(_PRUNE, (now - _KEPT,))
    for worker in workers:
        connection.execute(_REQUEST, (worker, job_id, now))
    return workers


class StackRequests:
    """One worker's requests. It only reads the table, and remembers which rows it has seen."""

    def __init__(self) -> None:
        self._seen: set[tuple[str, int]] = set()
        #: See `take`.
        self.new: list[str] = []

    def read(self, connection: Connection, worker: int) -> None:
        """Look for new requests."""
        rows = set(connection.execute(_OF_WORKER, (worker,)).fetchall())
        self.new += [job_id for job_id, _ in rows - self._seen]
        self._seen = rows

    def take(self) -> list[str]:
        """Return the ids of the jobs that were requested since the last call."""
        new, self.new = self.new, []
        return new
