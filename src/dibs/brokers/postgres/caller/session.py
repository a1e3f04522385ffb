"""Chooses the connection for a read inside Django's transaction, which may hold the last connection of a pool.

After a `BrokerError`, the transaction can continue, so callers may suppress one. A lost transaction raises Django's
own error, which dibs never catches.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus

from dibs.brokers.contract import Reading
from dibs.brokers.postgres import installer, versions
from dibs.brokers.postgres.caller.address import leads_to
from dibs.brokers.postgres.caller.borrowed_connection import BorrowedConnection
from dibs.brokers.postgres.caller.connection import CallerConnection, adopt
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.session import PostgresSession
from dibs.errors import AccessRefused, BrokerBusy, BrokerError, StoreGone
from dibs.process.interruptions import ensuring

#: A pooler tells its clients another process id.
_IS_POOLED = "SELECT pg_backend_pid()::text <> {}"


class CallerSessions:
    """Thread-safe. It keeps no connection.

    Args:
        database: the broker's.
        own: lends dibs' own connection to it.
    """

    def __init__(self, database: Database, own: Callable[[], AbstractContextManager[PostgresSession]]) -> None:
        self._database = database
        self._own = own
        #: The logins that lead to the broker's schema.
        self._logins: set[tuple[object, ...]] = set()

    @contextmanager
    def lend(self, reading: Reading) -> Iterator[PostgresSession]:
        """Lend a session that only reads on Django's connection, or else dibs' own.

        Raises:
            BrokerBusy: the read is optional, and would wait for a second connection of a pooler.
        """
        driver, would_wait = reading.connection.connection, False
        with self._reporting_loss(reading.connection):
            status = driver.info.transaction_status
            if not isinstance(driver, psycopg.Connection):
                if reading.is_optional and status == TransactionStatus.INTRANS:
                    process = str(driver.info.backend_pid)
                    would_wait = adopt(reading.connection).fetch(_IS_POOLED.format("$1"), process)
            elif driver.pgconn.pipeline_status:
                would_wait = reading.is_optional
            elif status in {TransactionStatus.IDLE, TransactionStatus.INTRANS}:
                role = reading.connection.settings_dict["OPTIONS"].get("assume_role")
                caller, connection = adopt(reading.connection), BorrowedConnection(driver, self._database, role)
                with ensuring(connection.give_back):
                    if connection.begin() and self._has_schema(caller, connection):
                        yield _Session(self._database, connection)
                        return
                    if reading.is_optional and status == TransactionStatus.INTRANS:
                        process = str(driver.info.backend_pid)
                        (would_wait,) = connection.execute(_IS_POOLED.format("?"), (process,)).fetchone()
        if would_wait:
            raise BrokerBusy(f"Other transactions may hold all connections to {self._database.location}.")
        with self._own() as session:
            yield session

    @contextmanager
    def _reporting_loss(self, wrapper: Any) -> Iterator[None]:
        self._raise_if_lost(wrapper)
        try:
            yield
        except BrokerError as error:
            if isinstance(error, StoreGone):
                self._logins.clear()
            self._raise_if_lost(wrapper)
            raise
        self._raise_if_lost(wrapper)

    def _raise_if_lost(self, wrapper: Any) -> None:
        if wrapper.connection is None or wrapper.connection.closed:
            with wrapper.wrap_database_errors:
                raise wrapper.Database.OperationalError(
                    f"The connection to {self._database.location} has ended, so its transaction is rolled back."
                )

    def _has_schema(self, caller: CallerConnection, connection: BorrowedConnection) -> bool:
        """Tell whether the connection may read the broker's whole schema. Only dibs' own can create or refuse one."""
        database = self._database
        key = *caller.key, caller.driver.pgconn.parameter_status(b"session_authorization")
        with suppress(AccessRefused):
            if key not in self._logins and not installer.missing(connection, database.schema):
                stored, installation = versions.read_with_installation(connection)
                if stored.admits(versions.SCHEMA_VERSION) and leads_to(caller, database, installation):
                    database.read_clock(connection)
                    self._logins.add(key)
        return key in self._logins


class _Session(PostgresSession):
    def refuse_deadlock(self) -> None:
        """Refuse every write. Other transactions would wait for it until the application commits."""
        raise BrokerBusy(f"{self._database.location} cannot be changed inside the application's transaction.")
