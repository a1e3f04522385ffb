"""Reads of one statement on the shared connection. The thread that gets the connection sends all that are waiting.

A read stays until it has its rows. So an error or an interruption harms only the thread that was sending.
"""

from collections.abc import Mapping
from typing import Any

from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.postgres.shared_session import SharedSession
from dibs.errors import BrokerError
from dibs.process.interruptions import ensuring
from dibs.system.forks import PerProcess


class _Read:
    def __init__(self, statement: str, parameters: Mapping[str, str | int]) -> None:
        self.statement = statement
        self.parameters = parameters
        self.rows: list[Any] | None = None


class SharedReads:
    """Thread-safe."""

    def __init__(self, shared: SharedSession) -> None:
        self._shared = shared
        self._waiting = PerProcess(set[_Read])

    def query(self, statement: str, parameters: Mapping[str, str | int]) -> list[Any]:
        """See `Engine.query`."""
        read, waiting = _Read(statement, parameters), self._waiting.get()
        with ensuring(lambda: waiting.discard(read)):
            waiting.add(read)
            try:
                with self._shared.lend() as session:
                    if read.rows is None:
                        _send(session.connection, [each for each in waiting.copy() if each.rows is None])
            except BrokerError:
                if read.rows is None:
                    raise
        return read.rows or []


def _send(connection: PostgresConnection, reads: list[_Read]) -> None:
    with connection.reading():
        cursors = [connection.execute(read.statement, read.parameters) for read in reads]
    for read, cursor in zip(reads, cursors, strict=True):
        read.rows = cursor.fetchall()
