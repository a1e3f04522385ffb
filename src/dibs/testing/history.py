"""Remembers every job of an app in a sandbox, including those that the broker has deleted or keeps private."""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from dibs.brokers.memory.database import MemoryDatabase
from dibs.brokers.sql.changes import Changes
from dibs.brokers.tables.queries import to_status
from dibs.brokers.tables.states import DUE, STALLED
from dibs.brokers.tables.tags import read_headers
from dibs.ledger.job_info import Status
from dibs.model.headers import FLOW
from dibs.model.message import Message, now_ms

#: The columns that can change during a job's life.
_COLUMNS = ("id", "state", "queue", "priority", "due", "attempt", "headers", "error", "death_error")
#: A trigger sees every way in which a row is deleted, and is rolled back with its transaction.
_ADDITIONS = (
    f"CREATE TABLE sandbox_deleted ({', '.join(_COLUMNS)}, PRIMARY KEY (id))",
    f"""
    CREATE TRIGGER sandbox_keep AFTER DELETE ON dibs_jobs BEGIN
        REPLACE INTO sandbox_deleted VALUES ({", ".join(f"old.{name}" for name in _COLUMNS)});
    END""",  # noqa: S608 -- of constants
    # A member of a flow gets a new row when it is released or fans out. Its end may erase the body.
    "CREATE TABLE sandbox_bodies (id PRIMARY KEY, body)",
    f"""
    CREATE TRIGGER sandbox_member AFTER INSERT ON dibs_jobs WHEN instr(new.headers, '"{FLOW}"') BEGIN
        REPLACE INTO sandbox_bodies VALUES (new.id, new.body);
    END""",  # noqa: S608 -- of constants
    """
    CREATE TRIGGER sandbox_large_member AFTER INSERT ON dibs_bodies BEGIN
        UPDATE sandbox_bodies SET body = new.body WHERE id = new.job;
    END""",
)
# Served by the indexes of the ids.
_SELECT = f"""
SELECT state, queue, priority, {DUE}, attempt, headers, ifnull(death_error, error),
    (SELECT body FROM sandbox_bodies WHERE id = job.id)
FROM {{}} AS job WHERE id = ?"""  # noqa: S608 -- of constants
_STORED, _DELETED = _SELECT.format("dibs_jobs"), _SELECT.format("sandbox_deleted")


class JobState(NamedTuple):
    """A job at one moment. A purged or dropped job keeps its last status."""

    #: In full, even if the job is private, but then without its error.
    message: Message
    status: Status


class RecordedJob:
    """One job, from its enqueue on. `message` is the one that was enqueued, or has the last debounced call."""

    def __init__(self, database: MemoryDatabase, message: Message) -> None:
        self.message = message
        #: Set when the job is done or cancelled. Its row may be deleted without ever having that state.
        self.final_status: Status | None = None
        self._database = database
        self._last_row: tuple[Any, ...] | None = None

    def read(self) -> JobState:
        """Return the current state."""
        with self._database.read():
            row = self._last_row or self._find(_STORED) or self._find(_DELETED)
            final_status = self.final_status
        if row is None:  # a signal handler has changed it inside a transaction that was rolled back
            return JobState(self.message, final_status or "ready")
        state, queue, priority, due, attempt, headers, error, body = row
        is_stalled = state == STALLED  # its error is that of another job
        message = msgspec.structs.replace(
            self.message,
            body=body or self.message.body,
            queue=queue,
            priority=priority,
            due=due,
            attempt=attempt,
            headers=read_headers(headers) if headers else self.message.headers,  # a private job loses them at its end
            error=None if self.message.is_private or is_stalled else error,
        )
        return JobState(message, final_status or to_status(state, due, now_ms()))

    def is_removed(self) -> bool:
        """Tell whether the job was deleted without being done or cancelled, as by a purge or a drop."""
        with self._database.read():
            return self.final_status is None and bool(
                self._last_row or (not self._find(_STORED) and self._find(_DELETED))
            )

    def take_over(self, call: Message) -> None:
        """Note the arguments and headers of a debounced call that was merged into this job."""
        self.message = msgspec.structs.replace(self.message, body=call.body, headers=call.headers)

    def freeze(self) -> None:
        """Keep the state of this deleted job, because a new job has taken its id."""
        self._last_row = self._find(_DELETED)

    def _find(self, statement: str) -> tuple[Any, ...] | None:
        row: tuple[Any, ...] | None = self._database.connection.execute(statement, (self.message.id,)).fetchone()
        return row


class History:
    """The jobs of a new database. `on_insert` receives each one, including ticks and the jobs of `on_dead`."""

    def __init__(self, on_insert: Callable[[RecordedJob], None]) -> None:
        self.database = MemoryDatabase(_ADDITIONS)
        #: The newest job with each id.
        self.jobs: dict[str, RecordedJob] = {}
        self._on_insert = on_insert

    def record(self, changes: Changes) -> None:
        """Take note of a committed transaction. The caller holds the database's lock."""
        for message in changes.inserted:
            if (earlier := self.jobs.get(message.id)) is not None:
                earlier.freeze()
            self.jobs[message.id] = job = RecordedJob(self.database, message)
            self._on_insert(job)
        for event in changes.ended:
            if (event.status == "done" or event.status == "cancelled") and event.id in self.jobs:  # noqa: PLR1714
                self.jobs[event.id].final_status = event.status
