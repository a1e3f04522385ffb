"""The engine for a PostgreSQL server. `dibs.brokers.sql.engine.Engine` states the contract."""

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Any

from msgspec.structs import replace

from dibs.brokers.contract import READ_ON, Capabilities, Consumer
from dibs.brokers.postgres import installer, versions
from dibs.brokers.postgres.admin import diagnostics, storage_check
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.postgres.producer import BODY_BYTES, FREQUENT, Producer
from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.postgres.shared_reads import SharedReads
from dibs.brokers.postgres.shared_session import SharedSession
from dibs.brokers.sql.engine import CAPABILITIES, Engine
from dibs.brokers.sql.rows import NewJobs
from dibs.errors import AccessRefused, BrokerBusy, BrokerUnavailable
from dibs.ledger.job_info import Ending
from dibs.model.diagnostics import Diagnostics
from dibs.model.url import Address
from dibs.process.lazy_property import LazyProperty
lazy from dibs.brokers.postgres.caller.session import CallerSessions
lazy from dibs.brokers.postgres.caller.transaction import CallerTransactions
lazy from dibs.brokers.postgres.consumer.consumer import PostgresConsumer
lazy from dibs.brokers.postgres.results import Results

#: The most seconds that a health check waits for each step.
_CHECK_TIMEOUT = 3.0
# A lock of a transaction works through a pooler too.
_LOCK_MOVES = "SELECT pg_try_advisory_xact_lock('dibs_meta'::regclass::oid::int, 1)"
# As the transaction's last statement, it also releases the snapshot of the one before, which would block vacuum.
_STAY_IDLE = "SET LOCAL idle_in_transaction_session_timeout = 0"


class PostgresEngine(Engine):
    """One schema of one database. All threads share one connection, and each consumer has another.

    Args:
        address: with checked options.
        handover_timeout: the most seconds that a call waits for the server.
        may_create, may_migrate: see `Database`.
    """

    def __init__(
        self, address: Address, *, handover_timeout: float, may_create: bool, may_migrate: bool = False
    ) -> None:
        self._database = Database(address, timeout=handover_timeout, may_create=may_create, may_migrate=may_migrate)
        self.location = self._database.location
        self._shared = SharedSession(self._database, FREQUENT)
        self._producer = Producer(self._database, self._shared)
        self._reads = SharedReads(self._shared)
        self._consumers: list[PostgresConsumer] = []

    @property
    def capabilities(self) -> Capabilities:
        """The server's version is known once a connection has been made."""
        return replace(CAPABILITIES, server=self._database.server, body_bytes=BODY_BYTES)

    def session(self, *, checks_deadlock: bool = False) -> AbstractContextManager[PostgresSession]:  # noqa: ARG002
        """Lend the process's shared session, or the connection in `READ_ON`. See `Engine.session`."""
        reading = READ_ON.get()
        return self._shared.lend() if reading is None else self._caller_sessions.lend(reading)

    @contextmanager
    def snapshot(self) -> Iterator[PostgresConnection]:
        with self.session() as session, session.connection.transaction(is_snapshot=True):
            yield session.connection

    def long_snapshot(self) -> AbstractContextManager[PostgresConnection]:
        return self._shared.long_snapshot() if READ_ON.get() is None else self.snapshot()

    def query(self, statement: str, parameters: Mapping[str, str | int]) -> list[Any]:
        if READ_ON.get() is None:
            return self._reads.query(statement, parameters)
        return super().query(statement, parameters)

    @property
    def skew(self) -> int:
        return self._database.clock.skew

    def now(self) -> int:
        return self._database.clock.now()

    def send(self, jobs: NewJobs) -> None:
        self._producer.send(jobs)

    def send_in(self, connection: object, jobs: NewJobs) -> None:
        self._callers.store(connection, jobs)

    def consume(self, queues: Sequence[str], *, prefix: str) -> Consumer:
        """See `Engine.consume`. The shared connection is closed until its next use, so that a worker has only one."""
        self._shared.close()
        consumer = PostgresConsumer(self._database, queues, prefix=prefix)
        self._consumers = [*(each for each in self._consumers if not each.is_closed), consumer]
        return consumer

    def watch(self, job_id: str, *, prefix: str) -> Future[Ending | None]:
        return self._results.watch(job_id, prefix=prefix)

    def close(self) -> None:
        for consumer in self._consumers:
            consumer.close()
        if "_results" in vars(self):
            self._results.close()
        self._shared.close()

    def is_interrupted(self) -> bool:
        return self._shared.is_lent_here()

    def check_storage(self) -> None:
        """Raise if a job is refused, or a row cannot be committed. `AccessRefused`: the role is only for reading."""
        if any(each.is_connected for each in self._consumers) and not self._can_connect():
            return  # this worker needs no further connection, and its own errors still fail its probes
        timeout = min(self._database.timeout, _CHECK_TIMEOUT)
        with self._shared.lend(timeout) as session:
            storage_check.run(session, self._database)

    def _can_connect(self) -> bool:
        """Open the shared connection with one attempt, because a probe cannot wait for a server that is full."""
        try:
            with self._shared.lend(0):
                return True
        except BrokerBusy:
            return True  # another thread is using it
        except AccessRefused, BrokerUnavailable:
            return False

    def examine(self, *, is_deep: bool) -> Diagnostics:  # noqa: ARG002
        """Examine the server and the schema."""
        return diagnostics.examine(self._database)

    def identify(self) -> str:
        """Return the schema's random id, or "" if it is missing or must be migrated."""
        with closing(self._database.connect(installs=False)) as connection:
            if "dibs_installation" in installer.missing(connection, self._database.schema):
                return ""
            return f"postgresql schema {versions.read_with_installation(connection)[1]}"

    @contextmanager
    def lock_moves(self) -> Iterator[None]:
        """Hold an advisory lock on a connection of its own."""
        with closing(self._database.connect()) as connection, connection.transaction():
            is_locked = connection.execute(_LOCK_MOVES)
            connection.execute(_STAY_IDLE)
            if is_locked.fetchone() != (True,):
                raise BrokerBusy(
                    f"Another process is moving jobs from {self.location}. Wait until it has finished, or stop it."
                )
            yield

    @LazyProperty
    def _callers(self) -> CallerTransactions:
        return CallerTransactions(self._database, self._shared.lend)

    @LazyProperty
    def _caller_sessions(self) -> CallerSessions:
        return CallerSessions(self._database, self._shared.lend)

    @LazyProperty
    def _results(self) -> Results:
        return Results(self._database, self._shared.long_snapshot)
