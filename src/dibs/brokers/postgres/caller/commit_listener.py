"""Learns which of the application's transactions have committed, for `enqueue_in` inside a test's sandbox.

The transaction sends a notification, which the server delivers only if it commits, and not from a savepoint that was
rolled back. Nothing is stored in the database.
"""

import secrets
import threading
from collections.abc import Callable
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo

from dibs.brokers.postgres.caller.connection import adopt
from dibs.model.passwords import sealed

Action = Callable[[], object]


class CommitListener:
    """Listens on one connection of its own to each database. Thread-safe.

    Args:
        report: called from `poll` with each action whose transaction has committed.
    """

    def __init__(self, report: Callable[[Action], None]) -> None:
        self._report = report
        self._channel = f"dibs_sandbox_{secrets.token_hex(8)}"
        self._connections: dict[str, psycopg.Connection[Any]] = {}
        self._actions: dict[str, Action] = {}
        self._lock = threading.RLock()

    def add(self, given: object, action: Action) -> None:
        """Report `action` once the connection's transaction has committed. Raises `UsageError` as `adopt` does."""
        caller, token = adopt(given), secrets.token_hex(8)
        with self._lock:
            self._listen(make_conninfo(**caller.login))
            self._actions[token] = action
        caller.fetch(f"SELECT pg_catalog.pg_notify('{self._channel}', $1) IS NULL", token)

    def poll(self) -> None:
        """Report the actions of all transactions whose commit has returned."""
        with self._lock:
            for connection in self._connections.values() if self._actions else ():
                connection.execute("SELECT 1")  # the server sends pending notifications before it is ready again

    def close(self) -> None:
        """Disconnect."""
        with self._lock:
            while self._connections:
                self._connections.popitem()[1].close()

    @sealed
    def _listen(self, conninfo: str) -> None:
        if conninfo not in self._connections:
            connection = self._connections[conninfo] = psycopg.connect(conninfo, autocommit=True)
            connection.add_notify_handler(self._receive)
            connection.execute(f"LISTEN {self._channel}".encode())

    def _receive(self, notice: psycopg.Notify) -> None:
        if (action := self._actions.pop(notice.payload, None)) is not None:  # a database may have several addresses
            self._report(action)
