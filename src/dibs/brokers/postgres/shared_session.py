"""The one connection that the threads of a process share. It is opened at first use, and again after it has ended."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.session import PostgresSession
from dibs.errors import BrokerBusy


class SharedSession:
    """Thread-safe. A forked child opens its own connection."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._session: PostgresSession | None = None
        #: Per process, as a fork may happen while another thread holds it.
        self._locks: dict[int, threading.RLock] = {}

    @contextmanager
    def lend(self, timeout: float | None = None) -> Iterator[PostgresSession]:
        """Lend the session to the calling thread.

        A nested call gets a connection of its own. It may come from a signal handler, in the middle of a round trip.

        Args:
            timeout: the most seconds for each wait. Default: the database's.
        """
        lock = self._lock()
        timeout = self._database.timeout if timeout is None else timeout
        if _is_held(lock):
            session = PostgresSession(self._database, self._database.connect(timeout=timeout))
            try:
                yield session
            finally:
                session.connection.close()
            return
        if not lock.acquire(timeout=min(timeout, threading.TIMEOUT_MAX)):
            raise BrokerBusy(
                f"Other threads have used the connection to {self._database.location} for {timeout:g} s: nothing was "
                "stored. The server is slow or unreachable. Try again later."
            )
        try:
            if self._session is None or not self._session.connection.is_usable():
                self._disconnect()
                self._session = PostgresSession(self._database, self._database.connect(timeout=timeout))
            self._session.connection.timeout = self._database.patience(timeout)
            yield self._session
        finally:
            lock.release()

    def is_lent_here(self) -> bool:
        """Tell whether the calling thread has the session."""
        return _is_held(self._lock())

    def close(self) -> None:
        """Disconnect, after the call that another thread is making."""
        lock = self._lock()
        if not _is_held(lock) and lock.acquire(timeout=min(self._database.timeout, threading.TIMEOUT_MAX)):
            try:
                self._disconnect()
            finally:
                lock.release()

    def _lock(self) -> threading.RLock:
        pid = os.getpid()
        return self._locks.get(pid) or self._locks.setdefault(pid, threading.RLock())

    def _disconnect(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            session.connection.close()


def _is_held(lock: threading.RLock) -> bool:
    return bool(lock._is_owned())  # type: ignore[attr-defined]  # noqa: SLF001 -- as threading.Condition does
