"""One connection to PostgreSQL, as the SQL broker sees it. See `dibs.brokers.sql.engine.Session`."""

import json
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress

import msgspec

from dibs.brokers.faults import WorkersUnknown
from dibs.brokers.postgres import wakeups
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.errors import ConnectionLost
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.postgres.tables.job_table import PostgresJobTable
from dibs.brokers.postgres.versions import ADMITTED
from dibs.brokers.sql.changes import Changes
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.workers import Worker
from dibs.brokers.tables.connection import Connection
from dibs.errors import BrokerError
from dibs.ledger.snapshot import WorkerInfo

ADMIT = f"SELECT {ADMITTED}"
_MAY_ADD_QUEUES = """
SELECT NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off'
   AND has_table_privilege('dibs_queues'::regclass, 'INSERT')
"""

_STATUS = msgspec.json.Decoder(WorkerInfo)

# The functions are served by the primary keys.
_ALIVE = """
SELECT id FROM unnest(CAST(? AS bigint[])) AS id, dibs_session(id)
WHERE boot = pg_postmaster_start_time() AND beat + lease > clock_timestamp() AND NOT dibs_is_unlocked(boot, lock)
"""
_STATUSES = "SELECT id, status FROM unnest(CAST(? AS bigint[])) AS id, dibs_session(id)"
_OTHERS = "SELECT queues, (dibs_session(id)).status FROM dibs_workers WHERE id <> ?"


class PostgresSession(Session):
    """Used by one thread at a time. It never reconnects."""

    def __init__(self, database: Database, connection: PostgresConnection) -> None:
        self._database = database
        self._connection = connection
        self._jobs = PostgresJobTable(database.clock)
        self._may_be_standby = True

    @property
    def connection(self) -> PostgresConnection:
        return self._connection

    @property
    def jobs(self) -> PostgresJobTable:
        return self._jobs

    def read(self) -> AbstractContextManager[None]:
        return self._connection.reading()

    @contextmanager
    def write(self, *, size: int = 0, is_enqueue: bool = False) -> Iterator[None]:  # noqa: ARG002
        """Run a READ COMMITTED transaction. It takes one round trip if no result is read before its end."""
        with self._connection.transaction():
            self._connection.execute(ADMIT)
            yield

    def may_add_queues(self) -> bool:
        return bool(self._connection.execute(_MAY_ADD_QUEUES).fetchone()[0])

    def include_unlisted_queues(self) -> None:
        self._connection.rebind(self._database.bind_for_reader)

    def notify(self, changes: Changes) -> None:
        """See `Session.notify`. Polling finds what a lost notification was about."""
        if self._database.may_notify:
            with suppress(BrokerError), self.read():
                wakeups.notify(self._connection, changes)

    def find_alive(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        """See `Session.find_alive`. A standby has no heartbeats, so every registered worker counts there."""
        if not workers or self._is_standby():
            return workers
        alive = set(self._connection.execute(_ALIVE, ([worker.id for worker in workers],)))
        return [worker for worker in workers if (worker.id,) in alive]

    def read_statuses(self, workers: Sequence[Worker]) -> Sequence[WorkerInfo | None]:
        if not workers:
            return []
        if self._is_standby():
            raise WorkersUnknown(
                f"{self._database.location} is a standby. Only the primary server knows the workers."
            )
        stored = dict(self._connection.execute(_STATUSES, ([worker.id for worker in workers],)))
        return [_decode(stored[worker.id]) for worker in workers]

    def is_uncertain(self, error: BrokerError) -> bool:
        return isinstance(error, ConnectionLost) and error.is_uncertain

    def _is_standby(self) -> bool:
        if self._may_be_standby:  # a promotion keeps the connection, and is never undone
            (self._may_be_standby,) = self._connection.execute("SELECT pg_is_in_recovery()").fetchone()
        return self._may_be_standby


def survey(connection: Connection, me: int) -> list[tuple[list[str], bool]]:
    """Return the queues of each other worker, and whether it had a free slot according to its last status."""
    return [(json.loads(queues), _has_room(_decode(stored))) for queues, stored in connection.execute(_OTHERS, (me,))]


def _has_room(status: WorkerInfo | None) -> bool:
    return status is not None and not status.is_ending and sum(each.held for each in status.executors) < status.slots


def _decode(status: bytes | None) -> WorkerInfo | None:
    try:
        return None if status is None else _STATUS.decode(status)
    except msgspec.DecodeError:
        return None
