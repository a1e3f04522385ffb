"""Resolves the futures of callers that wait for jobs to end.

A thread with one connection checks all awaited jobs together. A notification is only a hint: most transactions send
none, and none arrives through a pooler. So the thread checks again and again, at growing intervals. It keeps waiting
while the server is away, and disconnects when no caller has waited for a while. It leaves large results to another
thread.
"""

import logging
import threading
import time
from concurrent.futures import Future

from dibs.brokers.postgres import wakeups
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.libpq.binding import quote
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.sql.gate import merges
from dibs.brokers.sql.ledger import glances
from dibs.brokers.sql.ledger.watchers import FORGOTTEN, Watchers
from dibs.errors import BrokerBusy, BrokerError, BrokerUnavailable
from dibs.ledger.job_info import Ending
from dibs.process.closing import close_with
from dibs.system.forks import PerProcess
from dibs.system.polling import Waker, poll_for

#: Seconds between two checks. The interval starts at the first value after any news, and doubles up to the second.
_SHORTEST, _LONGEST = 0.002, 0.2
#: After news about other jobs, the thread ignores news for this share of the time that the newest caller has waited.
_DEAF_SHARE = 0.05
#: Seconds between two attempts to connect.
_RECONNECT = 0.5
#: Seconds without a waiting caller after which the connection is closed.
_IDLE = 30.0
#: Seconds that `close` waits for the thread, which may be waiting for a silent server.
_JOIN_TIMEOUT = 2.0

_log = logging.getLogger("dibs.producer")


class Results:
    """Thread-safe. It works after `close`, and in a forked child."""

    def __init__(self, database: Database, long_snapshot: glances.Snapshots) -> None:
        self._database = database
        self._long_snapshot = long_snapshot
        #: By prefix.
        self._listeners = PerProcess[dict[str, _Listener]](dict)

    def watch(self, job_id: str, *, prefix: str) -> Future[Ending | None]:
        listener = self._listeners.get().setdefault(prefix, _Listener(self._database, self._long_snapshot, prefix))
        close_with(self, listener)
        return listener.add(job_id)

    def close(self) -> None:
        """Stop waiting. Pending futures get an error."""
        listeners = self._listeners.get()
        for prefix in list(listeners):
            if listener := listeners.pop(prefix, None):
                listener.close()


class _Listener:
    """Starts its thread on demand. Only that thread uses the connection."""

    def __init__(self, database: Database, long_snapshot: glances.Snapshots, prefix: str) -> None:
        self._database = database
        self._long_snapshot = long_snapshot
        self._prefix = prefix
        self._watchers = Watchers()
        self._lock = threading.Lock()
        self._running: tuple[threading.Thread, Waker] | None = None
        self._is_closed = False
        self._connection: PostgresConnection | None = None
        self._has_warned = False
        #: The monotonic time of the last `add`.
        self._added = 0.0

    def add(self, job_id: str) -> Future[Ending | None]:
        """Return a future of the end of a job that exists."""
        with self._lock:
            if self._is_closed:
                raise BrokerUnavailable(f"The broker of {self._database.location} is closed.")
            _, waker = self._running = self._running or self._start()
            self._added = time.monotonic()
            waker.wake()  # first, in case of an interruption; the thread needs the lock before it checks
            return self._watchers.add(job_id)

    def close(self) -> None:
        """Fail the futures, and wait for the thread."""
        with self._lock:
            self._is_closed = True
            if running := self._running:
                running[1].wake()
        location = self._database.location
        self._watchers.fail(BrokerUnavailable(f"The broker of {location} was closed while waiting for a job."))
        if running and running[0] is not threading.current_thread():
            running[0].join(_JOIN_TIMEOUT)

    def _start(self) -> tuple[threading.Thread, Waker]:
        waker = Waker()
        thread = threading.Thread(target=self._run, args=(waker,), name="dibs-waiting", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # no thread is available
            waker.close()
            raise
        return thread, waker

    def _run(self, waker: Waker) -> None:
        interval, used, has_news = _SHORTEST, time.monotonic(), False
        while not self._stops(waker, is_idle=time.monotonic() - used >= _IDLE):
            try:
                pause = 0.0
                if self._watchers:
                    if not self._check() and has_news:
                        pause = min(_DEAF_SHARE * (time.monotonic() - self._added), _LONGEST)
                        poll_for(waker).poll(int(pause * 1000))  # a new caller ends it
                        interval = max(interval, pause)
                    used = time.monotonic()
                has_news = self._wait(waker, interval - pause if self._watchers else _IDLE)
            except BrokerError as error:
                self._give_up_connection(error)
                has_news = self._wait(waker, _RECONNECT)
            interval = _SHORTEST if has_news else min(2 * interval, _LONGEST)

    def _stops(self, waker: Waker, *, is_idle: bool) -> bool:
        """Tell whether the thread must end, and if so, close what it owns."""
        with self._lock:
            if self._running != (threading.current_thread(), waker):  # the call that started it was interrupted
                waker.close()
                return True
            if not (self._is_closed or (is_idle and not self._watchers)):
                return False
            self._running = None
            waker.close()
            self._disconnect()
            return True

    def _check(self) -> bool:
        """Resolve the futures of the jobs that have ended, and tell whether there were any."""
        connection = self._connection = self._connection or self._connect()
        begun = time.monotonic()
        with connection.reading():
            ended = merges.outcomes(
                connection, self._watchers.ids(), prefix=self._prefix, missing=FORGOTTEN, may_cut=True
            )
        took = time.monotonic() - begun
        self._has_warned = False
        if large := [job_id for job_id, ending in ended.items() if ending is not None and ending.is_cut]:
            self._start_download(self._watchers.split_off(large))
        self._watchers.resolve({job_id: ending for job_id, ending in ended.items() if job_id not in large})
        if not ended:  # the ends of other jobs cause constant news, which must not keep the server busy
            time.sleep(min(took, _LONGEST))
        return bool(ended)

    def _start_download(self, watchers: Watchers) -> None:
        try:
            threading.Thread(target=self._download, args=(watchers,), name="dibs-download", daemon=True).start()
        except RuntimeError:  # no thread is available
            self._download(watchers)

    def _download(self, watchers: Watchers) -> None:
        try:
            watchers.resolve(glances.download(self._long_snapshot, watchers.ids(), prefix=self._prefix))
        except BrokerError as error:
            watchers.fail(error)

    def _connect(self) -> PostgresConnection:
        connection = self._database.connect()
        if not connection.is_pooled:  # a pooler's other clients would get the notifications
            connection.execute_verbatim(f"LISTEN {quote(wakeups.ENDS)}")  # sent with the first check
        return connection

    def _wait(self, waker: Waker, seconds: float) -> bool:
        """Wait for a notification or a new caller, and tell whether one came."""
        if self._connection is not None and self._connection.notifications():
            return True
        sources = (waker,) if self._connection is None else (waker, self._connection)
        has_news = bool(poll_for(*sources).poll(seconds * 1000))
        waker.clear()
        if self._connection is not None:
            self._connection.notifications()
        return has_news

    def _give_up_connection(self, error: BrokerError) -> None:
        """Fail the futures, unless a new connection may work."""
        self._disconnect()
        if not isinstance(error, BrokerUnavailable | BrokerBusy):
            self._watchers.fail(error)
        elif self._watchers and not self._has_warned:
            self._has_warned = True
            _log.warning("cannot check for results; reconnecting: %s", error)

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
