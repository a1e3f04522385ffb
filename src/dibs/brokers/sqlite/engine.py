"""The engine for an SQLite file. `dibs.brokers.sql.engine.Engine` states the contract."""

import os
import sqlite3
import threading
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
lazy from concurrent.futures import Future

from msgspec.structs import replace

from dibs.brokers.contract import Capabilities, Consumer
from dibs.brokers.sql.engine import CAPABILITIES, Engine
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sqlite import caller_transaction
from dibs.brokers.sqlite.database import OpenDatabase
from dibs.brokers.sqlite.fast_path import FastEnqueue
from dibs.brokers.sqlite.group_commit import PendingWrite
from dibs.brokers.sqlite.session import SqliteSession
from dibs.brokers.sqlite.storage import forking
from dibs.brokers.sqlite.storage.deadlocks import TIMEOUT, blocks_wal, refuse_deadlock, refuse_reentry
from dibs.brokers.sqlite.storage.permissions import open_file
from dibs.brokers.sqlite.storage.space import Space
from dibs.brokers.sqlite.storage.store import Store, check_path
from dibs.brokers.tables.schema import write_page
from dibs.errors import BrokerBusy, DibsError
from dibs.ledger.job_info import Ending
from dibs.model.url import Address
from dibs.process.interruptions import ensuring
from dibs.system.blocking import is_held, release_if_held
from dibs.system.forks import PerProcess
from dibs.system.locks import try_lock
lazy from dibs.brokers.sql.admin.storage_check import try_jobs
lazy from dibs.brokers.sql.consumer.consumer import SqlConsumer
lazy from dibs.brokers.sqlite.diagnostics import diagnose
lazy from dibs.model.diagnostics import Diagnostics

#: Seconds that a health check waits for other writers at most.
_CHECK_TIMEOUT = 3.0
#: Together they need a new page. One job might fit into a gap that the next real one does not find.
_CHECK_BODIES = (b" " * 1024,) * 8

_CAPABILITIES = replace(CAPABILITIES, server=f"SQLite {sqlite3.sqlite_version}")


class SqliteEngine(Engine):
    """One database file. Thread-safe; a forked child opens the file again.

    Args:
        address: an absolute path. With `unsafe_fs=1` it may be on any file system. With `share=1` dibs creates its
            tables in a database that has others.
        handover_timeout: the most seconds that a write waits for other writers.
        may_create: create the file if it is missing.
    """

    def __init__(self, address: Address, *, handover_timeout: float, may_create: bool) -> None:
        self._path = Path(address.path or "")
        self.location = str(self._path)
        self._timeout = handover_timeout
        self._may_create = may_create
        self._may_share = address.options.get("share") == "1"
        self._is_unsafe = address.options.get("unsafe_fs") == "1"
        self._opened: OpenDatabase | None = None
        self._is_path_checked = False
        self._real_path = Path(os.path.realpath(self._path))
        #: For the jobs that are stored without the store.
        self._space = Space(self._real_path)
        self._opening = PerProcess(threading.RLock)

    @property
    def capabilities(self) -> Capabilities:
        return _CAPABILITIES

    @contextmanager
    def session(self, *, checks_deadlock: bool = False) -> Iterator[SqliteSession]:
        """Lend the process's shared session. See `Engine.session`."""
        opened = self._open()
        if checks_deadlock:
            lending = opened.store.lending
            refuse_reentry(lending)
            with ensuring(lambda: release_if_held(lending)):
                if not lending.acquire(timeout=TIMEOUT):  # the thread that has it may be waiting for this one
                    refuse_deadlock(opened.store.path)
        with opened.connection():
            yield opened.session

    def snapshot(self) -> AbstractContextManager[sqlite3.Connection]:
        return self._open().snapshot()

    def send(self, jobs: NewJobs) -> None:
        """Return when the jobs are on disk. Concurrent sends share a commit."""
        if self.is_interrupted():
            # This must not use the locks of the interrupted call. Idle workers notice the jobs within a second.
            self._space.admit_separately(jobs.size)
            caller_transaction.store_separately(
                jobs, self._check_path(), timeout=self._timeout, may_share=self._may_share
            )
        else:
            self._open().commits.send(PendingWrite(jobs))

    def send_in(self, connection: object, jobs: NewJobs) -> None:
        """Insert jobs in the caller's own transaction on the same file. They exist once the caller commits.

        If no transaction is open, one is begun, as the `sqlite3` module does before an INSERT. Idle workers notice
        the jobs within a second of the commit. Before SQLite 3.51.3, the connection's automatic checkpoints are
        switched off; see `storage/wal_checkpoints.py`. See `caller_transaction.unwrap` for the kinds of connections.

        Raises:
            UsageError: the connection is to another file, or is in autocommit mode without a transaction.
            StoreUnusable: the file may not be shared, or has the tables of another version.
            JobExists: an id is taken. Nothing was stored, and the transaction is unchanged.
            sqlite3.OperationalError: SQLite has rolled back the whole transaction.
        """
        unwrapped = caller_transaction.unwrap(connection)
        with forking.using(self._real_path), caller_transaction.default_text(unwrapped):
            if not unwrapped.in_transaction and (self._opened is not None or not blocks_wal(unwrapped, self._path)):
                self._open()  # switches to WAL and migrates, which would wait for the caller's own lock
            elif not self._is_path_checked:
                self._check_path()
            self._space.admit_separately(jobs.size)
            had_transaction = unwrapped.in_transaction
            try:
                caller_transaction.store_in(unwrapped, jobs, self._path, may_share=self._may_share)
            except DibsError as error:
                if had_transaction and not unwrapped.in_transaction:
                    caller_transaction.raise_lost(connection, error)
                raise

    def consume(self, queues: Sequence[str], *, prefix: str) -> Consumer:
        return SqlConsumer(self._open().join(queues), queues, prefix=prefix)

    def watch(self, job_id: str, *, prefix: str) -> Future[Ending | None]:
        return self._open().waiting(prefix).watch(job_id)

    def close(self) -> None:
        opened, self._opened = self._opened, None
        if opened is not None:
            opened.close()

    def is_interrupted(self) -> bool:
        opened = self._opened
        return is_held(self._opening.get()) if opened is None else opened.is_held()

    def check_storage(self) -> None:
        """Raise if the disk is nearly full, if a job is refused, or if a page cannot be written and synced."""
        opened = self._opened  # not opened again if it was replaced: that would close another thread's consumer
        if opened is None or opened.store.pid != os.getpid():
            opened = self._open()
        store = opened.store
        with opened.connection() as connection, store.read():
            if (room := store.space.measure(connection)) is not None:
                store.space.admit(room.without_wal(), room.reserve // 8)  # so it also fails while only small jobs fit
            store.limit_waiting(connection, _CHECK_TIMEOUT)
            try:
                with store.write(connection):
                    try_jobs(connection, FastEnqueue(connection).enqueue, _CHECK_BODIES)
                    write_page(connection)
            finally:
                store.limit_waiting(connection, self._timeout)

    def examine(self, *, is_deep: bool) -> Diagnostics:
        return diagnose(self._path, self.capabilities.server, is_unsafe=self._is_unsafe, is_deep=is_deep)

    def identify(self) -> str:
        """Return the file's device and inode, or "" if it is missing."""
        try:
            found = self._path.stat()
        except FileNotFoundError:
            return ""
        return f"sqlite file {found.st_dev}:{found.st_ino}"

    @contextmanager
    def lock_moves(self) -> Iterator[None]:
        """Hold a file lock."""
        store = self._open().store
        with store.read():
            descriptor = open_file(store.directory / "move.lock")
        try:
            with store.read():
                is_locked = try_lock(descriptor)
            if not is_locked:
                raise BrokerBusy(
                    f"Another process is moving jobs from {store.path}. Wait until it has finished, or stop it."
                )
            yield
        finally:
            os.close(descriptor)

    def _check_path(self) -> Path:
        path = Path(os.path.realpath(self._path))
        check_path(path, may_create=self._may_create, is_checked=not (self._is_unsafe or self._is_path_checked))
        self._is_path_checked = True
        return path

    def _open(self) -> OpenDatabase:
        """Return the open file. Open it first if this process has not, or if it was replaced."""
        opened = self._opened
        if opened is not None and opened.is_usable():
            return opened
        with self._opening.get(), forking.using(self._real_path):
            opened = self._opened
            if opened is None or not opened.is_usable():
                self.close()
                store = Store(
                    self._path,
                    timeout=self._timeout,
                    may_create=self._may_create,
                    may_share=self._may_share,
                    is_checked=not self._is_unsafe,
                )
                opened = self._opened = OpenDatabase(store, timeout=self._timeout)
            return opened
