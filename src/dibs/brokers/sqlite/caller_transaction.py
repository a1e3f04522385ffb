"""Stores jobs on a connection that does not belong to the store, and takes none of the store's locks.

The connection may already hold the write lock, so the tables are created or migrated in its transaction too.
"""

import sqlite3
import time
import weakref
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, NoReturn

lazy from sqlalchemy import event

from dibs.brokers.sql import queue_list
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sqlite.enqueueing import choose_inserter, insert_each, outcome_of
from dibs.brokers.sqlite.storage.deadlocks import file_of
from dibs.brokers.sqlite.storage.errors import Busy, translated
from dibs.brokers.sqlite.storage.store import busy_text, check_known, check_owner, is_older, migrate, open_connection
from dibs.brokers.sqlite.storage.transactions import begin
from dibs.brokers.tables import schema
from dibs.errors import BadOption, BrokerBusy, DibsError, StoreUnusable, UsageError
from dibs.process.lending import Lent
from dibs.text import notices

#: Before this SQLite, the caller's checkpoint can corrupt the file. See `storage/wal_checkpoints.py`.
_SAFE_CHECKPOINTS = (3, 51, 3)
#: In `Connection.info`: the transaction, weakly, and the name of its savepoint that must stay open.
_KEPT = "dibs_savepoint"


def unwrap(given: Any) -> sqlite3.Connection:
    """Return the `sqlite3` connection behind that of SQLAlchemy or Django, or `given` if it is one itself."""
    if isinstance(given, Lent):
        raise BadOption(
            "aenqueue_in needs a PostgreSQL broker. This app's is SQLite, which dibs cannot write through an "
            "asynchronous driver such as aiosqlite. Await aenqueue after the commit, or call enqueue_in with a "
            "synchronous connection."
        )
    found = given.connection if getattr(given, "vendor", None) == "sqlite" else given
    if not hasattr(found, "stream"):  # only the asyncio classes have it
        if hasattr(found, "get_bind"):
            found = found.connection()
        if hasattr(found, "exec_driver_sql"):
            found = join_sqlalchemy(found).dbapi_connection
    if not isinstance(getattr(found, "in_transaction", None), bool):
        raise UsageError(
            "enqueue_in needs a sqlite3 connection, or a synchronous SQLAlchemy session or connection that uses "
            f"sqlite3. It got {type(found).__module__}.{type(found).__name__}."
        )
    connection: sqlite3.Connection = found
    return connection


def join_sqlalchemy(connection: Any) -> Any:
    """Begin the transaction of a SQLAlchemy connection if necessary, and return its connection from the pool."""
    if not connection.in_transaction():
        connection.begin()  # otherwise its commit() does nothing, and the jobs are lost
    _keep_open(connection)
    return connection.connection


def _keep_open(connection: Any) -> None:
    """Make the transaction of a SQLAlchemy connection outlast its present savepoints.

    By default, `sqlite3` sends BEGIN only before a write. A savepoint that comes earlier is the transaction itself,
    and its RELEASE commits. A second savepoint of the same name takes that RELEASE, so the first one stays open until
    the session commits or rolls back. After a BEGIN, this changes nothing.
    """
    if (savepoint := connection.get_nested_transaction()) is None:
        return
    driver = connection.connection.dbapi_connection
    if getattr(driver, "isolation_level", None) is None or getattr(driver, "autocommit", None) is True:
        return  # the program sends BEGIN itself, or expects RELEASE to commit
    transaction = weakref.ref(connection.get_transaction())
    if connection.info.get(_KEPT, (None,))[0] == transaction:
        return
    while savepoint._previous_nested is not None:  # noqa: SLF001 -- no public name leads to the outermost one
        savepoint = savepoint._previous_nested  # noqa: SLF001
    connection.info[_KEPT] = transaction, savepoint._savepoint  # noqa: SLF001
    if not event.contains(connection, "release_savepoint", _before_release):
        event.listen(connection, "release_savepoint", _before_release)


def _before_release(connection: Any, name: str, _: object) -> None:
    if connection.info.get(_KEPT) == (weakref.ref(connection.get_transaction()), name):
        connection.connection.dbapi_connection.execute(f'SAVEPOINT "{name}"')


@contextmanager
def default_text(connection: sqlite3.Connection) -> Iterator[None]:
    """Read text as `str` for a while. Unlike the row factory, the text factory cannot be set for one cursor."""
    factory, connection.text_factory = connection.text_factory, str
    try:
        yield
    finally:
        connection.text_factory = factory


@contextmanager
def _plain_rows(connection: sqlite3.Connection) -> Iterator[None]:
    factory, connection.row_factory = connection.row_factory, None
    try:
        yield
    finally:
        connection.row_factory = factory


def raise_lost(given: Any, cause: DibsError) -> NoReturn:
    """Report that SQLite has ended the caller's transaction. A program that catches dibs' errors would commit."""
    error = sqlite3.OperationalError(f"SQLite has rolled back the whole transaction, also your own writes. {cause}")
    if getattr(given, "in_atomic_block", False):
        given.set_rollback(True)  # otherwise each later statement of Django's block would commit by itself
    with getattr(given, "wrap_database_errors", nullcontext()):
        raise error from cause


def store_in(connection: sqlite3.Connection, jobs: NewJobs, path: Path, *, may_share: bool) -> None:
    """Insert jobs in the connection's transaction. See `SqliteEngine.send_in`."""
    cursor = connection.cursor()
    cursor.row_factory = None  # the caller's may make anything of a row
    inserter = choose_inserter(cursor, [jobs])
    with translated(path):
        _check_file(connection, path)
        if sqlite3.sqlite_version_info < _SAFE_CHECKPOINTS:
            cursor.execute("PRAGMA wal_autocheckpoint = 0")
        has_begun = join_transaction(connection, cursor)
        try:
            if not _lock_tables(cursor):
                check_owner(cursor, path, may_share=may_share)
                with _all_or_nothing(cursor):
                    schema.create(cursor)
            elif is_older(cursor):
                with _all_or_nothing(cursor), _plain_rows(connection):
                    notices.log(f"If this transaction commits: {migrate(connection, path.resolve())}")
            check_known(cursor, path)
            with _all_or_nothing(cursor):  # the commit is the caller's, so no worker is woken
                queue_list.add(cursor, jobs.queues)
                (error,) = insert_each(cursor, inserter, [jobs], path)
            if error is not None:
                raise error
        except DibsError, sqlite3.Error:
            if has_begun:
                connection.rollback()
            raise


def store_separately(jobs: NewJobs, path: Path, *, timeout: float, may_share: bool) -> None:
    """Commit jobs on a new connection, for a thread that was interrupted while it held the store's locks."""
    try:
        with translated(path), closing(open_connection(path, timeout=timeout, synchronous="FULL")) as connection:
            connection.execute("PRAGMA busy_timeout = 0")
            begin(connection, time.monotonic() + timeout, timeout, is_hasty=True, deadlock_timeout=0.0)
            store_in(connection, jobs, path, may_share=may_share)
            connection.execute("COMMIT")
    except Busy as busy:
        raise BrokerBusy(busy_text(path, timeout)) from busy
    except StoreUnusable as error:
        raise outcome_of(jobs, path, error) from error.__cause__


def _check_file(connection: sqlite3.Connection, path: Path) -> None:
    main = file_of(connection)
    if not main or not path.samefile(main):
        raise UsageError(
            f"The connection is to {main or 'a database in memory'}, the app's jobs are in {path}. Use a "
            "connection to the same file, or enqueue without one."
        )


def _lock_tables(cursor: sqlite3.Cursor) -> bool:
    """Take the write lock; False: dibs' tables are missing.

    This must come first: SQLite does not let a transaction wait for another writer once it has read.
    """
    try:
        cursor.execute("UPDATE dibs_meta SET version = version WHERE 0")
    except sqlite3.OperationalError as error:
        if "no such table" in str(error):
            return False
        raise
    return True


@contextmanager
def _all_or_nothing(cursor: sqlite3.Cursor) -> Iterator[None]:
    """Undo the block if it fails or is interrupted: the caller may catch the exception and commit."""
    cursor.execute("SAVEPOINT dibs_step")
    try:
        yield
    except BaseException:
        with suppress(sqlite3.Error):  # some errors end the transaction
            cursor.execute("ROLLBACK TO dibs_step")
        raise
    cursor.execute("RELEASE dibs_step")


def join_transaction(connection: sqlite3.Connection, cursor: sqlite3.Cursor) -> bool:
    """Begin a transaction where the module would do so by itself; tell whether that was needed."""
    is_needed = needs_begin(connection)
    if is_needed:
        cursor.execute("BEGIN IMMEDIATE")
    return is_needed


def needs_begin(connection: sqlite3.Connection) -> bool:
    """Tell whether no transaction is open. Raise `UsageError` if the program would not commit a new one."""
    if connection.in_transaction:
        return False
    if connection.isolation_level is None or getattr(connection, "autocommit", False) is True:
        raise UsageError(
            "The connection is in autocommit mode and has no open transaction for the jobs to join. Execute "
            "BEGIN first."
        )
    return True
