"""The one connection that the threads of a process share. It is opened at first use, and again after it has ended."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.errors import ConnectionLost
from dibs.brokers.postgres.session import PostgresSession
from dibs.errors import BrokerBusy, BrokerError
from dibs.system.forks import PerProcess
from dibs.system.locks import is_held

#: Seconds after which the connection is tried before its next use, and the most seconds for that. A router may have
#: dropped it silently, and then the call itself would time out without knowing its outcome.
_TRUST, _TRIAL = 10.0, 2.0
#: Seconds between two attempts to connect.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.02, 0.5


class _State:
    """The session of one process."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.session: PostgresSession | None = None
        #: When the connection was opened or last tried.
        self.tried = 0.0


class SharedSession:
    """Thread-safe. A forked child opens its own connection."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._state = PerProcess(_State)

    @contextmanager
    def lend(self, timeout: float | None = None) -> Iterator[PostgresSession]:
        """Lend the session to the calling thread. Wait for other threads, and for a server that is down or full.

        A nested call gets a connection of its own. It may come from a signal handler, in the middle of a round trip.

        Args:
            timeout: the most seconds to wait. Default: the database's.
        """
        lock = self._state.get().lock
        timeout = self._database.timeout if timeout is None else timeout
        if is_held(lock):
            with closing(self._database.connect(timeout=timeout)) as connection:
                yield PostgresSession(self._database, connection)
            return
        session = self._acquire(lock, timeout)
        try:
            yield session
        finally:
            lock.release()

    def is_lent_here(self) -> bool:
        """Tell whether the calling thread has the session."""
        return is_held(self._state.get().lock)

    def close(self) -> None:
        """Disconnect, after the call that another thread is making."""
        lock = self._state.get().lock
        if not is_held(lock) and lock.acquire(timeout=self._database.timeout):
            try:
                self._disconnect()
            finally:
                lock.release()

    def _acquire(self, lock: threading.RLock, timeout: float) -> PostgresSession:
        """Return an open session with the lock held. The lock is free between attempts."""
        deadline, pause = time.monotonic() + timeout, _FIRST_PAUSE
        while lock.acquire(timeout=max(0, deadline - time.monotonic())):
            try:
                return self._open(max(0, deadline - time.monotonic()))
            except BaseException as error:
                lock.release()
                is_passing = isinstance(error, BrokerError) and self._database.is_outage(error)
                if not is_passing or time.monotonic() + pause >= deadline:
                    raise
            time.sleep(pause)
            pause = min(2 * pause, _LONGEST_PAUSE)
        raise BrokerBusy(
            f"Another thread is still waiting for {self._database.location}: nothing was stored. The server is slow "
            "or unreachable. Try again later."
        )

    def _open(self, timeout: float) -> PostgresSession:
        session = self._state.get().session
        if session is None or not self._is_usable(session):
            self._disconnect()
            session = self._state.get().session = PostgresSession(
                self._database, self._database.connect(timeout=timeout)
            )
            self._state.get().tried = time.monotonic()
        session.connection.timeout = self._database.patience(timeout)
        return session

    def _is_usable(self, session: PostgresSession) -> bool:
        connection = session.connection
        if not connection.is_usable():
            return False
        if time.monotonic() - self._state.get().tried >= _TRUST:
            connection.timeout = _TRIAL
            try:
                self._database.read_clock(connection)
            except ConnectionLost:
                return False
            self._state.get().tried = time.monotonic()
        return True

    def _disconnect(self) -> None:
        session, self._state.get().session = self._state.get().session, None
        if session is not None:
            session.connection.close()
