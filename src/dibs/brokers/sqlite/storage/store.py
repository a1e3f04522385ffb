"""The database file as one process has it open: connections, write transactions and checkpoints.

A write transaction waits for its turn, is rolled back on any error, and runs only on a schema that this version
knows. The driver's errors leave as dibs' errors. This module knows nothing about jobs.
"""

import ctypes
import operator
import os
import sqlite3
import threading
import time
import weakref
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from pathlib import Path
from typing import Literal, NoReturn

from dibs.brokers.sqlite.fast_path import FAULTS
from dibs.brokers.sqlite.storage import forking
from dibs.brokers.sqlite.storage.deadlocks import Deadlock, OwnConnection, refuse_deadlock, refuse_reentry
from dibs.brokers.sqlite.storage.errors import (
    UNKNOWN_HOLDER,
    Busy,
    DiskFull,
    is_busy,
    replaced,
    torn,
    translate,
    translated,
)
from dibs.brokers.sqlite.storage.fair_lock import FairLock
from dibs.brokers.sqlite.storage.files import Files, has_removed_index
from dibs.brokers.sqlite.storage.filesystem import check_filesystem
from dibs.brokers.sqlite.storage.locks import writers
from dibs.brokers.sqlite.storage.permissions import make_directory, make_file
from dibs.brokers.sqlite.storage.space import Room, Space
from dibs.brokers.sqlite.storage.transactions import begin, roll_back
from dibs.brokers.sqlite.storage.wal_checkpoints import WAL_BYTES, Checkpoints, wal_bytes
from dibs.brokers.tables import schema
from dibs.brokers.tables.schema import SCHEMA_VERSION
from dibs.brokers.tables.versions import SHUT_OUT
from dibs.errors import BrokerBusy, StoreGone, StoreUnusable
from dibs.process.deadlines import limited
from dibs.process.interruptions import release_frames
from dibs.system.blocking import is_held
from dibs.system.files import HAS_WEAK_FSYNC, file_uri
from dibs.text import notices
from dibs.text.commands import command, url_setting
lazy from dibs.brokers.sqlite.storage import migration

#: The schema of dibs 0.1.0 to 0.7.0, which `migration.py` takes.
RELEASED_VERSION = 3
#: STRICT tables need this version. RETURNING needs 3.35.
_OLDEST_SQLITE = (3, 37, 0)
TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite^_%' ESCAPE '^'"


class Store:
    """One open database file. Thread-safe; a forked child must create its own."""

    def __init__(self, path: Path, *, timeout: float, may_create: bool, may_share: bool, is_checked: bool) -> None:
        """Open the file, and create it or its tables if that is allowed.

        Args:
            path: of the database; symbolic links are resolved, so that all processes find the same files beside it.
            timeout: seconds that a write may wait for others.
            may_create: create the file if it is missing.
            may_share: create the tables in a file that has only other programs' tables.
            is_checked: refuse network file systems, and a file that is mounted by itself.

        Raises:
            StoreUnusable: says what is wrong with the file.
        """
        self.pid = os.getpid()
        self.path = Path(os.path.realpath(path))
        self.directory = self.path.with_name(self.path.name + "-run")
        self._timeout = timeout
        #: Each connection, with the seconds that a write on it waits for other writers.
        self._connections: dict[sqlite3.Connection, float] = {}
        #: The connections on which SQLite itself never waits. See `run_alone`.
        self._hasty: set[sqlite3.Connection] = set()
        #: The file was removed or replaced, so no worker would find a job that is stored in it.
        self.is_replaced = False
        #: The connections that have begun a transaction.
        self.in_transaction: set[sqlite3.Connection] = set()
        forking.check_inherited(self.path)
        check_path(self.path, may_create=may_create, is_checked=is_checked)
        self.space = Space(self.path)
        self.space.make_way()
        if Path(f"{self.path}-journal").exists():  # without WAL, a writer can block readers too
            refuse_deadlock(self.path)
        with translated(self.path):
            self._check_file()
            make_directory(self.directory, self.path)
            self.fair_lock = FairLock(self.directory)
            try:
                #: Open as long as the store is, so that its WAL stays; takes the write lock while a checkpoint runs.
                self._gate = self.connect(synchronous="FULL")
                self._prepare(self._gate, may_share=may_share)
                self._files = Files(self.path)
            except BaseException:
                for connection in self._connections:
                    connection.close()
                self.fair_lock.close()
                raise
            self._gate.execute("PRAGMA busy_timeout = 0")
            self._checkpoints = Checkpoints(self._gate, self._files, self.path)
        self.lending = threading.RLock()  # held by the thread that has the connection which all share
        self.reading = threading.RLock()  # held by the thread that reads on the second one
        forking.register(self, self.path, (self.reading, self.lending, self.fair_lock.mutex))
        weakref.finalize(self, _spare, self._connections, self._files)
        # Not when Python ends: exit handlers may still enqueue jobs.
        weakref.finalize(self, _let_go, self._connections, self._files, self.fair_lock, self.pid).atexit = False

    def connect(self, *, synchronous: Literal["FULL", "NORMAL"], is_hasty: bool = False) -> sqlite3.Connection:
        """Return a new connection. It ends with the store, or by `disconnect`. A hasty one never waits."""
        connection = open_connection(self.path, timeout=self._timeout, synchronous=synchronous)
        self._connections[connection] = self._timeout
        if is_hasty:
            self._hasty.add(connection)
            connection.execute("PRAGMA busy_timeout = 0")
        return connection

    def disconnect(self, connection: sqlite3.Connection) -> None:
        """Close a connection that `connect` returned."""
        del self._connections[connection]
        self._hasty.discard(connection)
        connection.close()

    def limit_waiting(self, connection: sqlite3.Connection, seconds: float) -> None:
        """Limit how long a write on this connection waits for other writers. `timeout` remains the maximum."""
        self._connections[connection] = seconds = min(seconds, self._timeout)
        connection.execute(f"PRAGMA busy_timeout = {int(seconds * 1000)}")

    def write(
        self, connection: sqlite3.Connection, *, size: int = 0, is_enqueue: bool = False
    ) -> AbstractContextManager[None]:
        """Run a write transaction: committed at the end of the block, rolled back if anything is raised.

        Args:
            connection: one of this store's that no other thread uses.
            size: about how many bytes are written, to know when a checkpoint is due.
            is_enqueue: it stores new jobs, which must not use the disk's reserve.

        Raises:
            BrokerBusy: the wait for the write lock timed out. It names the holders if the system knows them.
            StoreUnusable: the file or its disk; `StoreGone` if it is not the one that was opened any more.
        """
        room = None
        if self.space.is_due(size):
            with forking.using(self.path):  # it calls SQLite before the write's turn
                room = self._make_room(connection, size, is_enqueue=is_enqueue)
        return self._transaction(connection, size, room)

    @contextmanager
    def _transaction(self, connection: sqlite3.Connection, size: int, room: Room | None = None) -> Iterator[None]:
        timeout = self._timeout_of(connection)
        patience = limited(timeout)
        deadline = time.monotonic() + patience
        is_hasty = connection in self._hasty
        refuse_reentry(self.fair_lock.mutex)
        try:
            try:
                self.fair_lock.enter(deadline, self.path if is_hasty else None)
                begin(connection, deadline, timeout, is_hasty=is_hasty)
                self.in_transaction.add(connection)
                self._check_files()
                self.check_version(connection)
                try:
                    yield
                except BaseException as error:
                    release_frames(error)  # a cursor with unread rows of a write would fail the next COMMIT
                    raise
                if room is None:
                    connection.execute("COMMIT")
                elif self.space.commit(connection, room):
                    size = WAL_BYTES  # makes a checkpoint due
                self.in_transaction.discard(connection)
                self._checkpoints.count(connection, size)
                self.fair_lock.leave()
            except BaseException:
                self._abort(connection)
                raise
        except BaseException as error:
            self._abort(connection)  # the first call may have been interrupted
            if isinstance(error, Busy | StoreGone | sqlite3.Error | OSError):
                self._refuse(error, connection, patience)
            raise

    def _abort(self, connection: sqlite3.Connection) -> None:
        """End a write that failed, in whatever state it is."""
        if is_held(self.fair_lock.mutex):
            with suppress(sqlite3.ProgrammingError):  # another thread has closed the connection
                self.end_transaction(connection)
            self.fair_lock.leave()

    def end_transaction(self, connection: sqlite3.Connection) -> None:
        """Roll back the connection's transaction, if it has one."""
        roll_back(connection)
        self.in_transaction.discard(connection)

    def run_alone(
        self, connection: sqlite3.Connection, statement: str, values: Sequence[object], *, size: int
    ) -> bool:
        """Run one statement in a write transaction of its own: one call into SQLite, where `write` makes four.

        Does nothing and returns False if `write` is needed: another program has the write lock, an earlier
        transaction is still open, or the disk's space must be measured.

        Args:
            connection: a hasty one of this store's, which no other thread uses.
            statement: returns no rows, and must do nothing if `dibs_meta` does not admit this version.
            values: its parameters.
            size: about how many bytes are written.

        Raises:
            FAULTS: the driver's error for an invalid value.
            BrokerBusy, StoreUnusable: see `write`.
        """
        timeout = self._timeout_of(connection)
        if connection.in_transaction or self.space.is_due(size):
            return False
        refuse_reentry(self.fair_lock.mutex)
        try:
            try:
                self.fair_lock.enter(time.monotonic() + timeout, self.path)
                self._check_files()
                if connection.execute(statement, values).rowcount < 1:
                    self.check_version(connection)
                self._checkpoints.count(connection, size)
            finally:
                self.fair_lock.leave()
        except BaseException as error:
            self.fair_lock.leave()  # the first call may have been interrupted
            if isinstance(error, FAULTS) or not isinstance(error, Busy | StoreGone | sqlite3.Error | OSError):
                raise
            if isinstance(error, sqlite3.Error) and is_busy(error):
                return False
            self._refuse(error, connection, timeout)
        return True

    def sync(self, connection: sqlite3.Connection) -> None:
        """Return when all commits of connections with `synchronous = NORMAL` are on the disk.

        Raises:
            OSError, BrokerError: the disk failed.
        """
        try:
            self._files.sync()
        except OSError:
            with self._transaction(connection, 0):  # keeps other writers out
                self._files.write_again()

    def erase_log(self, connection: sqlite3.Connection) -> bool:
        """Remove the old versions of all pages from the database and its WAL. False: other connections blocked it.

        The first write after a complete checkpoint restarts the WAL and truncates it. A TRUNCATE checkpoint would
        be simpler, but it cannot run under the write lock that `wal_checkpoints.py` needs.
        """
        with self._transaction(connection, WAL_BYTES):
            pass  # the size makes a checkpoint due
        with self.read():
            connection.execute("PRAGMA journal_size_limit = 0")
            try:
                with self._transaction(connection, 0):
                    schema.write_page(connection)
            finally:
                connection.execute(f"PRAGMA journal_size_limit = {WAL_BYTES}")
            page_bytes: int = connection.execute("PRAGMA page_size").fetchone()[0]
            return wal_bytes(self.path) < 3 * page_bytes

    def read(self) -> AbstractContextManager[None]:
        """Translate the errors of reads inside the block."""
        return translated(self.path)

    def check(self, connection: sqlite3.Connection) -> None:
        """Raise if the files or the schema are not those that were opened. Writes check this by themselves."""
        try:
            with self.read():
                self._check_files()
                self.check_version(connection)
        except StoreGone:
            self._rescue(connection)
            raise

    def check_version(self, connection: sqlite3.Connection | sqlite3.Cursor) -> None:
        """Raise `StoreGone` if a migration or a restore has shut this process out since it opened the file."""
        found = schema.read_versions(connection)
        if found is None or not found.admits(SCHEMA_VERSION):
            raise StoreGone(
                f"{self.path} was changed to schema version {found and found.version} while it was open; this "
                f"process supports version {SCHEMA_VERSION}. Nothing was stored. Restart it with the version of dibs "
                "that changed the file."
            )

    def close(self) -> None:
        """Close all connections. The last one to close, of all processes, empties and removes the WAL."""
        self._files.close()  # first: on Windows, the WAL's name may stay in use until this is closed
        if self._files.is_torn():
            _leave_open(self._connections)
        else:
            for connection in self._connections:
                connection.close()
        self._connections.clear()
        self.fair_lock.close()
        forking.unregister(self)

    def abandon(self) -> None:
        """In a forked child, forget the parent's resources.

        Its connections are never closed: that could remove the WAL that the parent uses.
        """
        _leave_open(self._connections)
        self._files.close()
        self.fair_lock.forget()
        forking.unregister(self)

    def _make_room(self, connection: sqlite3.Connection, size: int, *, is_enqueue: bool) -> Room | None:
        """Measure the space, and free what the ballast and the WAL can spare. Refuse new jobs that do not fit."""
        self._timeout_of(connection)
        room = self.space.measure(connection)
        if room is None or self._files.find_changed() is not None:
            return None
        if is_enqueue:  # first: the program that filled the disk would take whatever a refused enqueue frees
            self.space.admit(room.without_wal(), size)
        if self.space.adjust_ballast(room, size if is_enqueue else 0):
            room = self.space.measure(connection) or room
        if room.needs_checkpoint or (is_enqueue and not room.admits(size)):
            with suppress(DiskFull):
                self.erase_log(connection)
            room = self.space.measure(connection) or room
        if is_enqueue:
            self.space.admit(room, size)
        return room

    def _check_files(self) -> None:
        """Raise if a file was removed or replaced."""
        changed = self._files.find_changed()
        if changed is None:
            return
        self.is_replaced = changed == str(self.path)
        raise replaced(self.path) if self.is_replaced else torn(self.path, changed)

    def _timeout_of(self, connection: sqlite3.Connection) -> float:
        """Return how many seconds a write on this connection waits for others."""
        try:
            return self._connections[connection]
        except KeyError:  # another thread has closed it
            gone = (
                replaced(self.path) if self.is_replaced else StoreGone(f"{self.path} was closed: nothing was stored.")
            )
            raise gone from None

    def _prepare(self, connection: sqlite3.Connection, *, may_share: bool) -> None:
        """Switch the file to WAL mode, and create or migrate dibs' tables."""
        patience = limited(self._timeout)
        try:
            if not _is_prepared(connection):  # rarely: the write lock is needed, which others may hold for long
                refuse_deadlock(self.path)
                deadline = time.monotonic() + patience
                with self.fair_lock.turn(deadline):
                    check_owner(connection, self.path, may_share=may_share)
                    connection.execute("PRAGMA journal_mode = WAL")
                    try:
                        begin(connection, deadline, self._timeout)
                        if not has_tables(connection):
                            schema.create(connection)
                        notice = migrate(connection, self.path) if is_older(connection) else ""
                        connection.execute("COMMIT")
                    except BaseException:
                        roll_back(connection)
                        raise
                if notice:
                    notices.log(notice)
        except Busy as busy:
            raise BrokerBusy(busy_text(self.path, patience) + _advise_migration(connection)) from busy
        except Deadlock as error:
            raise Deadlock(str(error) + _advise_migration(connection)) from error
        check_known(connection, self.path)

    def _check_file(self) -> None:
        """Raise for a file that is not a database, before anything is created beside it.

        SQLite itself must read it. Opening and closing the file directly would release this process's locks on it.
        """
        connection = self.connect(synchronous="FULL")
        try:
            has_tables(connection)
        finally:
            self.disconnect(connection)

    def _refuse(self, error: Exception, connection: sqlite3.Connection, timeout: float) -> NoReturn:
        """Raise dibs' error for a write that failed with `error`."""
        if isinstance(error, Busy):
            raise BrokerBusy(busy_text(self.path, timeout)) from error
        if isinstance(error, sqlite3.Error | OSError):
            self.space.expire()
            raise translate(error, self.path) from error
        self._rescue(connection)
        raise error

    def _rescue(self, connection: sqlite3.Connection) -> None:
        """Copy the commits of a removed -wal into the database, while that is safe."""
        with suppress(sqlite3.Error):
            self._checkpoints.make(connection)


def check_path(path: Path, *, may_create: bool, is_checked: bool) -> None:
    """Raise if no database may be opened at `path`. See `Store` for the options."""
    with translated(path):
        check_place(path, may_create=may_create)
    if is_checked:
        check_filesystem(path)
    if has_removed_index(path):
        raise torn(path, f"{path}-shm")


def check_place(path: Path, *, may_create: bool) -> None:
    """Raise if `path` cannot hold a database. If the file is missing and `may_create` is set, create it empty.

    Raises:
        StoreUnusable: says what is wrong with the path.
    """
    if sqlite3.sqlite_version_info < _OLDEST_SQLITE:
        raise StoreUnusable(
            f"This Python has SQLite {sqlite3.sqlite_version}; dibs needs 3.37 or newer. Use a newer Python build."
        )
    check_reachable(path)
    if path.is_dir():
        raise StoreUnusable(
            f"{path} is a directory. Name a file in {url_setting()}, such as sqlite:///{path}/dibs.db."
        )
    if not path.parent.is_dir():
        raise StoreUnusable(f"The directory {path.parent} does not exist. Create it, or correct {url_setting()}.")
    if path.exists():
        return
    if not may_create:
        raise StoreUnusable(
            f"There is no database {path}. Start a worker to create it, or set {url_setting()} to an existing file."
        )
    with translated(path):
        make_file(Path(os.path.realpath(path)))


def check_reachable(path: Path) -> None:
    """Raise `OSError` if `path` cannot be examined. `Path.exists` hides that."""
    with suppress(FileNotFoundError, NotADirectoryError):
        path.stat()


def open_connection(path: Path, *, timeout: float, synchronous: Literal["FULL", "NORMAL"]) -> sqlite3.Connection:
    """Open an existing database with the settings that all of dibs' connections have."""
    connection = sqlite3.connect(
        f"{file_uri(path)}?mode=rw",
        uri=True,
        timeout=timeout,
        isolation_level=None,
        check_same_thread=False,
        cached_statements=128,
        factory=OwnConnection,
    )
    # Another program may store text that is not UTF-8, and one such row would stop the whole queue.
    connection.text_factory = operator.methodcaller("decode", "utf-8", "backslashreplace")
    try:
        connection.execute(f"PRAGMA synchronous = {synchronous}")
        if HAS_WEAK_FSYNC:
            connection.execute("PRAGMA fullfsync = ON")  # also for checkpoints
        # See `wal_checkpoints.py`: it makes them.
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        connection.execute(f"PRAGMA journal_size_limit = {WAL_BYTES}")
        connection.execute("PRAGMA temp_store = MEMORY")
        # Each change of a private job's row frees the pages that held its arguments. FAST would not erase them.
        connection.execute("PRAGMA secure_delete = ON")
        connection.execute("PRAGMA cache_size = -16384")
    except BaseException:
        connection.close()
        raise
    return connection


def _is_prepared(connection: sqlite3.Connection) -> bool:
    is_wal = connection.execute("PRAGMA journal_mode").fetchone() == ("wal",)
    return is_wal and has_tables(connection) and not is_older(connection)


def is_older(connection: sqlite3.Connection | sqlite3.Cursor) -> bool:
    """Tell whether dibs' tables must be migrated."""
    found = schema.read_versions(connection)
    return found is not None and RELEASED_VERSION <= found.version < SCHEMA_VERSION


def migrate(connection: sqlite3.Connection, path: Path) -> str:
    """Copy the file, and migrate its tables in the connection's write transaction. Return a notice for the user."""
    with closing(open_connection(path, timeout=0, synchronous="FULL")) as reader:
        return migration.migrate(connection, reader, path)


def check_known(connection: sqlite3.Connection | sqlite3.Cursor, path: Path) -> None:
    """Raise for a schema that this version may not use."""
    found = schema.read_versions(connection)
    if found is not None and found.oldest > SCHEMA_VERSION:
        raise StoreUnusable(f"{path}: {SHUT_OUT.format(found.version)}")
    if found is None or not found.admits(SCHEMA_VERSION):
        raise StoreUnusable(
            f"{path} has schema version {found and found.version}, which no release of dibs has written. Nothing "
            f"was changed. For the fix, run: {command('doctor')}"
        )


def check_owner(connection: sqlite3.Connection | sqlite3.Cursor, path: Path, *, may_share: bool) -> None:
    """Raise for another program's database, unless dibs may share it."""
    tables = sorted(name for (name,) in connection.execute(TABLES))
    if tables and not may_share and not has_tables(connection):
        raise StoreUnusable(
            f"{path} is another program's SQLite database: it has the tables {', '.join(tables[:5])}. Name "
            f"another file in {url_setting()}, or add ?share=1 to let dibs create its tables (dibs_…) in this one."
        )


def busy_text(path: Path, timeout: float) -> str:
    """Return the message for a write that timed out."""
    pids = writers(path)
    if os.getpid() in pids:
        return (
            f"{path} was locked by process {os.getpid()}, which is this one, for {timeout:g} s: nothing was stored. "
            "Commit its open transaction first, or store the job in it with app.enqueue_in()."
        )
    if not pids and forking.is_inherited(path):
        return (
            f"{path} was locked for {timeout:g} s: nothing was stored. This process was forked from one that had the "
            "file open, and a transaction that was open then keeps it locked here. Fork outside of transactions."
        )
    if not pids:
        return f"{path} was locked for {timeout:g} s: nothing was stored. {UNKNOWN_HOLDER}"
    return (
        f"{path} was locked by process {', '.join(map(str, pids))} for {timeout:g} s: nothing was stored. If that "
        "process is suspended, resume or end it. Otherwise try again later."
    )


def _advise_migration(connection: sqlite3.Connection) -> str:
    is_due = has_tables(connection) and is_older(connection)
    return f" dibs must migrate the file. To do that beforehand, run: {command('migrate')}" if is_due else ""


def has_tables(connection: sqlite3.Connection | sqlite3.Cursor) -> bool:
    """Tell whether the database has dibs' tables."""
    return ("dibs_meta",) in connection.execute(TABLES).fetchall()


def _spare(connections: Iterable[sqlite3.Connection], files: Files) -> None:
    """Keep Python's exit from closing the connections of a database whose WAL was replaced."""
    if files.is_torn():
        _leave_open(connections)


def _let_go(connections: Iterable[sqlite3.Connection], files: Files, fair_lock: FairLock, pid: int) -> None:
    """Close the connections and files of a store that was garbage-collected."""
    files.close()
    if pid == os.getpid() and not files.is_torn():
        for connection in connections:
            connection.close()
    fair_lock.forget()


def _leave_open(connections: Iterable[sqlite3.Connection]) -> None:
    """Never close these: one more reference each keeps them from being collected. Their locks end with the process.

    The last connection to close copies its WAL into the database and removes the file at the WAL's path. SQLite
    checks that the database is still the one that it opened, but not the WAL, and would destroy another one.
    """
    for connection in connections:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(connection))
