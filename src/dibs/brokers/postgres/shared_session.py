"""The one connection that the threads of a process share. It is opened at first use, and again after it has ended.

The server ends it when it has been idle for a minute. A timer here would need a thread, and a process that is forked
from C while a thread waits for the GIL hangs for ever.
"""

import logging
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

from dibs.brokers.postgres import vanished
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.errors import ConnectionLost
from dibs.brokers.postgres.libpq import login
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.postgres.session import PostgresSession
from dibs.errors import AccessRefused, BrokerBusy, BrokerError, BrokerUnavailable
from dibs.process.deadlines import limited, wait_while_answered
from dibs.process.interruptions import ensuring
from dibs.system.blocking import is_held, release_if_held
from dibs.system.forks import PerProcess

#: Seconds after which the connection is tried before its next use, and the most seconds for that. A router may have
#: dropped it silently, and then the call itself would time out without knowing its outcome.
_TRUST, _CHECK_TIMEOUT = 10.0, 2.0
#: Seconds after which the server ends an idle connection. Far above `_TRUST`, so only that check can meet that
#: moment.
_IDLE = 60.0
#: The least seconds between two searches for a vanished client that holds a lock.
_SEARCH_EVERY = 1.0
#: Seconds between two attempts to connect.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.02, 0.5

_log = logging.getLogger("dibs.postgres")


class SharedSession:
    """Thread-safe. A forked child opens its own connection. A direct one prepares the `frequent` statements."""

    def __init__(self, database: Database, frequent: Sequence[str]) -> None:
        self._database = database
        self._lender = PerProcess(lambda: _Lender(database, frequent))

    @contextmanager
    def lend(self, timeout: float | None = None, *, is_separate: bool = False) -> Iterator[PostgresSession]:
        """Lend the session to the calling thread. Wait for other threads, and for a server that is down or full.

        A nested call gets a connection of its own. It may come from a signal handler, in the middle of a round trip.

        Args:
            timeout: the most seconds to wait. Default: the database's.
            is_separate: lend a new connection, on which the caller may wait for a lock without blocking others.
        """
        lender = self._lender.get()
        timeout = self._database.timeout if timeout is None else timeout
        if is_separate or is_held(lender.lock):
            with closing(self._database.connect(timeout=timeout, lock_timeout=timeout)) as connection:
                yield PostgresSession(self._database, connection)
            return
        try:
            try:
                session = lender.acquire(timeout)
                try:
                    yield session
                except BrokerBusy:
                    lender.end_vanished(session.connection)
                    raise
                except ConnectionLost as error:
                    error.patience = timeout if self._database.is_outage(error) else 0.0
                    raise
            finally:
                lender.release()
        except BaseException:
            lender.release()  # the first call may have been interrupted
            raise

    @contextmanager
    def long_snapshot(self) -> Iterator[PostgresConnection]:
        """Lend a new connection for a download, to one thread at a time. If the server refuses it, the shared one."""
        turn, timeout = self._lender.get().long_turn, self._database.timeout
        with ensuring(partial(release_if_held, turn)), ExitStack() as stack:
            turn.acquire(timeout=limited(timeout))  # a download that takes longer is joined by a second one
            try:
                session = stack.enter_context(self.lend(is_separate=True))
            except AccessRefused, BrokerUnavailable:
                session = stack.enter_context(self.lend())
            try:
                with session.connection.transaction(is_snapshot=True):
                    yield session.connection
            except ConnectionLost as error:
                error.patience = timeout
                raise

    def is_lent_here(self) -> bool:
        """Tell whether the calling thread has the session."""
        return is_held(self._lender.get().lock)

    def close(self) -> None:
        """Disconnect, after the call that another thread is making."""
        lender = self._lender.get()
        if not is_held(lender.lock):
            with ensuring(lender.release):
                if lender.lock.acquire(timeout=self._database.timeout):
                    lender.disconnect()
                    login.abandon(lender.begun)


class _Lender:
    """The session of one process. Only the thread that holds `lock` uses it."""

    def __init__(self, database: Database, frequent: Sequence[str]) -> None:
        self.lock = threading.RLock()
        #: Held by the thread that has the connection of `long_snapshot`.
        self.long_turn = threading.RLock()
        self.begun: login.Begun = {}
        self._frequent = frequent
        self._database = database
        self._session: PostgresSession | None = None
        self._tried = self._next_search = 0.0
        self._has_warned = False

    def acquire(self, timeout: float) -> PostgresSession:
        """Return an open session with the lock held. The lock is free between attempts. `release` must follow."""
        deadline, pause = time.monotonic() + timeout, _FIRST_PAUSE
        last_attempt = time.monotonic() + limited(timeout)
        while self.lock.acquire(blocking=False) or self._wait_for_lock(max(0, deadline - time.monotonic())):
            try:
                return self._open(max(0, deadline - time.monotonic()))
            except BrokerError as error:
                if not self._database.is_outage(error) or time.monotonic() >= min(deadline - pause, last_attempt):
                    raise
                has_warned, self._has_warned = self._has_warned, True
                self.lock.release()
                if not has_warned:
                    _log.warning("No connection to PostgreSQL; trying again. error=%s", error)
            time.sleep(pause)
            pause = min(2 * pause, _LONGEST_PAUSE)
        raise BrokerBusy(
            f"Another thread is still waiting for {self._database.location}: nothing was stored. The server is slow "
            "or unreachable. Try again later."
        )

    def release(self) -> None:
        """Release the lock if this thread holds it. Disconnect if the thread has left something unfinished."""
        if is_held(self.lock):
            if self._session is not None and not self._session.connection.is_idle:
                self.disconnect()
            self.lock.release()

    def end_vanished(self, connection: PostgresConnection) -> None:
        """After a wait for a lock. There may be no worker that can end its holder."""
        if connection.is_pooled and connection.is_idle and time.monotonic() >= self._next_search:
            self._next_search = time.monotonic() + _SEARCH_EVERY
            with suppress(BrokerError):
                vanished.end_stuck(connection)

    def disconnect(self) -> None:
        """Close the connection, which rolls back."""
        if self._session is not None:
            self._session.connection.close()
            self._session = None

    def _wait_for_lock(self, timeout: float) -> bool:
        def progress() -> int:
            session = self._session
            return 0 if session is None else session.connection.round_trips

        return wait_while_answered(lambda seconds: self.lock.acquire(timeout=seconds), timeout, progress)

    def _open(self, timeout: float) -> PostgresSession:
        session = self._session
        if session is None or not self._is_usable(session):
            self.disconnect()
            connection = self._database.connect(
                timeout=timeout, idle_timeout=_IDLE, frequent=self._frequent, begun=self.begun
            )
            session = self._session = PostgresSession(self._database, connection)
            self._tried, self._has_warned = time.monotonic(), False
        session.connection.timeout, session.connection.repeats_commits = self._database.patience(timeout), False
        return session

    def _is_usable(self, session: PostgresSession) -> bool:
        connection = session.connection
        if not connection.is_usable():
            return False
        if time.monotonic() - self._tried >= _TRUST or self._database.clock.is_stale:
            connection.timeout = _CHECK_TIMEOUT
            try:
                self._database.read_clock(connection)
            except ConnectionLost:
                return False
            self._tried = time.monotonic()
        return True
