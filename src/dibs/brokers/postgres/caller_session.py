"""Reads on the application's connection, inside its transaction, which may hold the last connection of a pool.

It begins and ends no transaction, and changes no setting. A failed statement aborts the transaction, as the
application's own would. Only psycopg 3 lends its libpq.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

import psycopg
from psycopg import pq
from psycopg.pq.abc import PGconn

from dibs.brokers.postgres.connection import PostgresConnection
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.session import PostgresSession
from dibs.errors import BrokerBusy
from dibs.process.interruptions import ensuring


def find_libpq(driver: object) -> PGconn | None:
    """Return the libpq of a psycopg connection that is not in a pipeline."""
    return driver.pgconn if isinstance(driver, psycopg.Connection) and not driver.pgconn.pipeline_status else None


@contextmanager
def borrow(database: Database, libpq: PGconn) -> Iterator[PostgresSession]:
    """Lend a session that only reads."""

    def give_back() -> None:
        if libpq.status == pq.ConnStatus.OK:  # an interrupted round trip closes it
            libpq.exit_pipeline_mode()

    with ensuring(give_back):
        connection = _Borrowed(libpq, database.bind, database.location, database.patience(database.timeout))
        yield _Session(database, connection)


class _Borrowed(PostgresConnection):
    def transaction(self, *, is_snapshot: bool = False) -> AbstractContextManager[None]:  # type: ignore[override]
        assert is_snapshot  # a write follows `refuse_deadlock`
        return self.reading()

    def _roll_back(self) -> None:
        """Leave the transaction to the application."""
        self._queued, self._has_begun = [], False


class _Session(PostgresSession):
    def refuse_deadlock(self, *, is_thorough: bool) -> None:  # noqa: ARG002
        """Refuse every write. Other transactions would wait for it until the application commits."""
        raise BrokerBusy(f"{self._database.location} cannot be changed inside the application's transaction.")
