"""The application's psycopg 3 connection, borrowed for reads that leave no trace in its transaction.

    SAVEPOINT  |  settings, reads, ROLLBACK TO  |  ...  |  RELEASE      (one round trip each)

After an error or an interruption at any line, `give_back` restores the transaction. If it cannot, it disconnects:
PostgreSQL would answer the application's COMMIT with a silent rollback. So a call's own timeout ends only the reads.
"""

import time
from contextlib import AbstractContextManager, suppress
from typing import Any

import psycopg
from psycopg.pq import ConnStatus, TransactionStatus

from dibs.brokers.postgres.database import QUERY_SETTINGS, Database
from dibs.brokers.postgres.libpq.binding import literal
from dibs.brokers.postgres.libpq.connection import NO_VALUES, PostgresConnection, PostgresCursor, Queued
from dibs.errors import AccessRefused, BrokerBusy, BrokerError
from dibs.process.deadlines import limited
from dibs.system.polling import wait_for

_SAVE: Queued = b"SAVEPOINT dibs_read", NO_VALUES, None
# It also ends the settings, and the locks on dibs' tables.
_UNDO: Queued = b"ROLLBACK TO dibs_read", NO_VALUES, None
_RELEASE: Queued = b"RELEASE dibs_read", NO_VALUES, None
_SET_EACH = ", ".join(f"set_config('{name}', '{value}', true)" for name, value in QUERY_SETTINGS.items())
_SET: Queued = f"SELECT {_SET_EACH}".encode(), NO_VALUES, None
#: Seconds before an abandoned read is cancelled, and between two requests. One between two statements has no effect.
_CANCEL_AFTER = 0.1


class BorrowedConnection(PostgresConnection):
    """Call `begin`, read, and call `give_back`. Before the transaction's first statement, it needs no savepoint.

    Args:
        role: reads what the transaction's present role may not. None means the role that the login started with.
    """

    def __init__(self, driver: psycopg.Connection[Any], database: Database, role: str | None) -> None:
        timeout = database.patience(database.timeout)
        super().__init__(driver.pgconn, database.bind_for_reader, database.location, timeout)
        self._driver = driver
        self._role = role
        #: The statements before each read.
        self._setup = [_SET]
        self._first_status = self._libpq.transaction_status
        #: True only while the savepoint exists for certain. An interruption can leave one behind, which is harmless
        #: unless a later read rolls back to it.
        self._has_savepoint = False
        #: The last round trip has failed or was interrupted.
        self._is_unfinished = False
        self._must_cancel = False
        self._is_reading = False

    def begin(self) -> bool:
        """Take the connection. Return whether its reads see the latest commits, and add no conflicts."""
        self._libpq.enter_pipeline_mode()
        if self._first_status == TransactionStatus.IDLE:
            return True
        isolation = PostgresCursor(self)
        self._run([_SAVE, (b"SHOW transaction_isolation", NO_VALUES, isolation)])
        self._has_savepoint = True
        return isolation.fetchone()[0] in {"read committed", "read uncommitted"}

    def transaction(self, *, is_snapshot: bool = False) -> AbstractContextManager[None]:  # type: ignore[override]
        """Begin nothing: the transaction is the application's."""
        assert is_snapshot  # a write follows `refuse_deadlock`
        return self.reading()

    def close(self) -> None:
        """Leave it to `give_back` whether the connection must end."""

    def give_back(self) -> None:
        """Restore the connection, or disconnect. Safe to call again after an interruption."""
        try:
            if self._libpq.status == ConnStatus.OK:
                self._restore()
        except psycopg.Error, BrokerError:
            self._libpq.finish()
        if self._libpq.transaction_status != self._first_status:
            self._libpq.finish()
        self.is_closed = True

    def _restore(self) -> None:
        if self._is_unfinished:
            self._discard_answers()
            self._undo()
        if self._has_savepoint:
            self._has_savepoint = False
            self._run([_RELEASE])
        self._libpq.exit_pipeline_mode()

    def _undo(self) -> None:
        self._run([_UNDO] if self._has_savepoint else [])

    def _discard_answers(self) -> None:
        self._is_reading = False
        # A cancel that hits SAVEPOINT or RELEASE would abort the transaction.
        self._must_cancel = self._has_savepoint or self._first_status == TransactionStatus.IDLE
        self._send([])  # ends a round trip of which only a part was sent
        while self._libpq.transaction_status == TransactionStatus.ACTIVE:
            self._receive([])
        self._must_cancel = False

    def _roll_back(self) -> None:
        """Leave that to `give_back`."""
        self._queued, self._has_begun = [], False

    def _exchange(self, queued: list[Queued], *, is_committing: bool = False) -> None:  # noqa: ARG002
        try:
            self._run([*self._setup, *queued, *([_UNDO] if self._has_savepoint else [])], is_reading=True)
        except AccessRefused:
            self._undo()
            if self._setup != [_SET]:
                raise
            role = literal(self._role) if self._role else "NULL"
            self._setup = [(f"SELECT set_config('role', {role}, true)".encode(), NO_VALUES, None), _SET]
            self._exchange(queued)

    def _run(self, queued: list[Queued], *, is_reading: bool = False) -> None:
        self._is_reading, self._is_unfinished = is_reading, True
        super()._exchange(queued)
        self._is_unfinished = False

    def _await(self, *, or_writable: bool = False) -> None:
        timeout = limited(self.timeout) if self._is_reading else self.timeout
        deadline = time.monotonic() + timeout
        pause = _CANCEL_AFTER if self._must_cancel else timeout
        while not wait_for(self._socket, pause, or_writable=or_writable):
            left = deadline - time.monotonic()
            if left <= 0 or not self._must_cancel:
                raise BrokerBusy(f"{self._location} did not answer within {timeout:.3g} s. Try again later.")
            with suppress(psycopg.Error):  # the read may still end by itself
                self._driver.cancel_safe(timeout=left)
        self._libpq.consume_input()
