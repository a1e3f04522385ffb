"""One connection to a database file, as the SQL broker sees it. See `dibs.brokers.sql.engine.Session`."""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from itertools import chain

import msgspec

from dibs.brokers.sql.engine import Session
from dibs.brokers.sqlite.liveness import Liveness, examine, snapshot_path
from dibs.brokers.sqlite.notifier import CANCELS, IdleWorkers, Waiters, fifo_path
from dibs.brokers.sqlite.storage import deadlocks, errors, space
from dibs.brokers.sqlite.storage.store import Store
from dibs.errors import BrokerError
from dibs.ledger.snapshot import WorkerInfo
from dibs.system.fifos import poke
lazy from dibs.brokers.sql.changes import Changes
lazy from dibs.brokers.sql.workers import Worker
lazy from dibs.brokers.sqlite.tables.job_table import JOBS, SqliteJobTable

_STATUS = msgspec.json.Decoder(WorkerInfo)


class SqliteSession(Session):
    """Used by one thread at a time."""

    def __init__(
        self, store: Store, connection: sqlite3.Connection, idle_workers: IdleWorkers, waiters: Waiters
    ) -> None:
        self._store = store
        self._connection = connection
        self._idle_workers = idle_workers
        self._waiters = waiters

    @property
    def connection(self) -> sqlite3.Connection:
        return self._connection

    @property
    def jobs(self) -> SqliteJobTable:
        return JOBS

    def read(self) -> AbstractContextManager[None]:
        return errors.translated(self._store.path)

    def write(self, *, size: int = 0, is_enqueue: bool = False) -> AbstractContextManager[None]:
        return self._store.write(self._connection, size=size, is_enqueue=is_enqueue)

    def notify(self, changes: Changes) -> None:
        """Write to the FIFOs of the processes that wait for these changes."""
        for queues, count in changes.wakeups:
            self._idle_workers.wake(queues, count)
        if changes.ended or changes.done:
            self._waiters.wake(chain(changes.done, (event.id for event in changes.ended)))
        for worker in changes.cancelling:
            poke(fifo_path(self._store.directory, worker), CANCELS)

    def find_alive(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        return list(filter(self._is_alive, workers))

    def _is_alive(self, worker: Worker) -> bool:
        """Try the worker's lock file."""
        with examine(self._store.directory, worker) as liveness:
            return liveness is not Liveness.DEAD

    def read_statuses(self, workers: Sequence[Worker]) -> Sequence[WorkerInfo | None]:
        return list(map(self._read_status, workers))

    def _read_status(self, worker: Worker) -> WorkerInfo | None:
        try:
            return _STATUS.decode(snapshot_path(self._store.directory, worker.id).read_bytes())
        except OSError, msgspec.DecodeError:
            return None

    def check(self) -> None:
        self._store.check(self._connection)

    def refuse_deadlock(self) -> None:
        deadlocks.refuse_deadlock(self._store.path)

    def deleting[T](self, delete: Callable[[int], T], most: int) -> T:
        return space.deleting(self._connection, delete, most)

    def erase_deleted(self) -> None:
        """Try once to erase deleted jobs from the WAL. If that fails, later writes overwrite them."""
        with suppress(BrokerError):
            self._store.erase_log(self._connection)

    def is_uncertain(self, error: BrokerError) -> bool:
        return errors.is_uncertain(error)
