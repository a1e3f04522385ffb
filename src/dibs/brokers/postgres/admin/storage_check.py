"""Finds out whether the server can store a job, as far as the role's rights allow.

A job that is rolled back leaves dead rows until the next vacuum, so the test job is tiny. Such a job fits into a gap
on a full disk. A temporary file tests the disk instead: it leaves nothing, and needs no right to write.
"""

from contextlib import suppress

from dibs.brokers.postgres.admin import restore_checks
from dibs.brokers.postgres.database import Database
from dibs.brokers.postgres.errors import Refused
from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.sql.admin.storage_check import try_jobs
from dibs.brokers.sql.transitions import Transaction
from dibs.errors import AccessRefused, StoreUnusable
from dibs.text.commands import command

_DUPLICATE = "23505"

_MAY_ENQUEUE = "SELECT has_table_privilege('dibs_calls'::regclass, 'INSERT')"
_READ_ONLY = "SELECT current_setting('transaction_read_only') = 'on', pg_is_in_recovery()"
_IS_SET_FOR_ALL = """
SELECT source NOT IN ('user', 'database user', 'client') FROM pg_settings WHERE name = 'default_transaction_read_only'
"""
# The empty name means the database's own tablespace.
_BESIDE_THE_JOBS = """
SELECT set_config('work_mem', '64kB', true), set_config('temp_tablespaces', coalesce((
    SELECT quote_ident(spcname) FROM pg_tablespace
    WHERE oid = (SELECT reltablespace FROM pg_class WHERE oid = 'dibs_calls'::regclass)
      AND has_tablespace_privilege(oid, 'CREATE')), ''), true)
"""
# These rows exceed that `work_mem`.
_WRITE_FILE = """
SELECT count(*) FROM generate_series(1, 3000)
WHERE pg_size_bytes(current_setting('temp_file_limit')) NOT BETWEEN 0 AND 1000000
"""


def run(session: PostgresSession, database: Database) -> None:
    """Raise why jobs cannot be stored. `AccessRefused`: the role may only read, and has found no fault."""
    connection = session.connection
    (may_enqueue,) = connection.execute(_MAY_ENQUEUE).fetchone()
    with suppress(AccessRefused), connection.transaction():  # a host may hide the catalogs that these steps read
        connection.execute(_BESIDE_THE_JOBS)
        connection.execute(_WRITE_FILE)
    with suppress(AccessRefused):
        if defects := restore_checks.find_defects(connection, database.schema):
            raise StoreUnusable(f"{defects[0].what} For the fix, run: {command('doctor')}")
    if not may_enqueue and not is_read_only_for_all(connection):
        raise AccessRefused(f"The role of {database.location} may not enqueue.")
    try:
        with session.write():  # its commit waits for the disk, and for a synchronous standby
            try_jobs(connection, Transaction(connection, session.jobs).enqueue, [b""])
    except AccessRefused as error:
        raise StoreUnusable(str(error)) from error
    except Refused as error:
        if error.sqlstate != _DUPLICATE:
            raise
        raise StoreUnusable(
            f"{error} A copy may have left dibs' sequences behind. To see them, run this as their owner: "
            f"{command('doctor')}"
        ) from error


def is_read_only_for_all(connection: PostgresConnection) -> bool:
    """Tell whether the server or the database is known to be read-only. A monitoring role often is by itself."""
    is_read_only, is_standby = connection.execute(_READ_ONLY).fetchone()
    try:
        return bool(is_standby or (is_read_only and connection.execute(_IS_SET_FOR_ALL).fetchone()[0]))
    except AccessRefused:
        return False  # some hosts hide the view
