"""The job table on SQLite, in a file or in memory: the driver's faults, and the shortcuts for plain jobs."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from itertools import groupby
from operator import attrgetter
from typing import Any, TypeVar, cast

import msgspec

from dibs.brokers.sql import pauses, rows
from dibs.brokers.sql.job_table import CLAIMED, DONE, FROM_READY, INSERT_PLAIN, JobTable, hold, plain_values
from dibs.brokers.sql.settlement import FinishedRow
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import SCHEMA_VERSION
from dibs.model.keys import KEYS
from dibs.model.message import Delivery

_T = TypeVar("_T")

#: See `JobTable.faults`.
FAULTS = (sqlite3.IntegrityError, sqlite3.ProgrammingError, sqlite3.InterfaceError, OverflowError, UnicodeError)

#: Takes the shared and the own values of one plain job. Inserts nothing if the schema's version has changed.
INSERT_ONE = f"{INSERT_PLAIN} SELECT {plain_values(0)} FROM dibs_meta WHERE version = {SCHEMA_VERSION}"  # noqa: S608 -- of constants
#: A claim in one statement, which is faster for one job and slower for a hundred. It takes no job with keys. It takes
#: nothing if the schema has changed, a task is paused, or a due or parked job may have to go first. Newer SQLite
#: would turn an EXISTS for the version into a join, and then sort all ready jobs.
CLAIM_ALONE = f"""
UPDATE dibs_jobs SET state = 2, receipt = ?1, started = ?4 WHERE seq IN (
    SELECT seq FROM dibs_jobs WHERE state = 0 AND queue = ?2
        AND NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = ?2 AND paused = 1)
        AND (SELECT version FROM dibs_meta) = {SCHEMA_VERSION}
        AND NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE state = 1 AND queue = ?2 AND due <= ?4)
        AND NOT EXISTS (SELECT 1 FROM dibs_waiting WHERE of_queue = ?2)
        AND NOT {pauses.ANY}
    ORDER BY priority DESC, seq LIMIT ?3)
AND (headers ISNULL OR NOT instr(headers, '{KEYS}'))
RETURNING {CLAIMED}
"""  # noqa: S608
_READY_PLAIN = f"SELECT {rows.PLAIN} {FROM_READY}"
# Served by the primary key. A list of results in the statement, or a join with one, is as slow as single updates.
_FINISH_TOGETHER = f"{DONE}, result = dibs_result(seq) WHERE receipt = ? AND seq IN (SELECT value FROM json_each(?))"  # noqa: S608
#: The number of jobs from which it is faster than single updates.
_TOGETHER = 4
_shared_values = attrgetter("started", "ended", "worker", "note", "receipt")


class JobConnection(sqlite3.Connection):
    """A connection on which `SqliteJobTable` can finish jobs."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        #: The result for each `seq`, while a statement stores them.
        self.results: dict[int, bytes | None] = {}
        self.create_function("dibs_result", 1, self.results.get)


class SqliteJobTable(JobTable):
    """See `JobTable`."""

    faults = FAULTS

    def is_duplicate(self, fault: Exception) -> bool:
        """See `JobTable.is_duplicate`."""
        code = getattr(fault, "sqlite_errorcode", None)
        return code in (sqlite3.SQLITE_CONSTRAINT_UNIQUE, sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY)

    def claim_plain(
        self, connection: Connection, queue: str, receipt: int, limit: int, *, name: str
    ) -> list[Delivery] | None:
        """Read only the columns that plain jobs use. The driver's cost is per column."""
        found = _read(connection, _read_plain, queue, limit)
        if found is None:
            return None
        hold(connection, [row[0] for row in found], receipt)
        return rows.to_plain_deliveries(found, name, receipt)

    def read_ready(self, connection: Connection, queue: str, limit: int) -> list[Any]:
        """See `JobTable.read_ready`."""
        return _read(connection, super().read_ready, queue, limit)

    def finish(self, connection: Connection, finished: Sequence[FinishedRow]) -> int:
        """Record neighbours with the same times in one statement, which takes less than half of the time.

        This cost matters only for jobs that take less than a millisecond, and most of those have such neighbours.
        """
        results = cast("JobConnection", connection).results
        found = 0
        single: list[FinishedRow] = []
        for values, group in groupby(finished, _shared_values):
            together = list(group)
            if len(together) < _TOGETHER:
                single += together
                continue
            try:
                results |= {each.seq: each.result for each in together}
                found += connection.execute(
                    _FINISH_TOGETHER, (*values, msgspec.json.encode([*results]).decode())
                ).rowcount
            finally:
                results.clear()
        return found + (super().finish(connection, single) if single else 0)

    def drop_large_bodies(self, connection: Connection, ids: Iterable[str]) -> None:
        """Delete the bodies without overwriting their pages, which would triple the cost of such a job."""
        try:
            connection.execute("PRAGMA secure_delete = FAST")
            super().drop_large_bodies(connection, ids)
        finally:
            connection.execute("PRAGMA secure_delete = ON")


JOBS = SqliteJobTable()


def _read(connection: Connection, read: Callable[[Connection, str, int], _T], queue: str, limit: int) -> _T:
    """Read with the driver's fast decoding, and with the connection's lenient one only for invalid UTF-8."""
    driver = cast("sqlite3.Connection", connection)
    lenient, driver.text_factory = driver.text_factory, str
    try:
        return read(connection, queue, limit)
    except sqlite3.OperationalError as error:
        if hasattr(error, "sqlite_errorcode"):  # from SQLite, not from the decoding
            raise
    finally:
        driver.text_factory = lenient
    return read(connection, queue, limit)


def _read_plain(connection: Connection, queue: str, limit: int) -> list[Any] | None:
    """Return the next ready jobs, or None at the first that is not plain."""
    found = []
    with closing(cast("sqlite3.Cursor", connection.execute(_READY_PLAIN, (queue, limit)))) as cursor:
        for row in cursor:
            if row[0] is None:
                return None
            found.append(row)
    return found
