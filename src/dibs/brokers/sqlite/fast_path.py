"""SQLite's fast path for producers: inserts the jobs that have no keys and no flow, without `Transaction`.

So a producer of such jobs does not load the transitions or the gate. `INSERT_ONE` stores a lone job without options
in a single call into SQLite. `consumer/fast_path.py` is the workers' fast path.
"""
# ruff: noqa: S608 -- built from constants

import functools
import json
import sqlite3
from collections.abc import Iterable, Sequence
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

from msgspec.structs import astuple

from dibs.brokers.sql import rows
from dibs.brokers.tables import tags
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import SCHEMA_VERSION, insert_into
from dibs.brokers.tables.states import READY
from dibs.errors import DibsError
from dibs.ledger.job_info import BODY_BYTES
from dibs.model.message import Message

#: See `JobTable.faults`.
FAULTS = (sqlite3.IntegrityError, sqlite3.ProgrammingError, sqlite3.InterfaceError, OverflowError, UnicodeError)

#: The most rows that one statement inserts. More gain nothing, and each connection must parse the statement.
_AT_ONCE = 64
#: The columns that are the same for every plain job.
_CONSTANTS = {"state": READY, "attempt": 1, "crashes": 0, "suspect": 0, "private": 0}
_INSERT_FAST = f"INSERT INTO dibs_jobs ({', '.join([*_CONSTANTS, *rows.SHARED, *rows.OWN])})"
# The database chooses `seq`: one more than the largest.
_INSERT = insert_into("dibs_jobs", rows.JobRow.__struct_fields__)
# An existing body belongs to the same job, which is being retried.
_INSERT_BODY = "INSERT OR REPLACE INTO dibs_bodies (job, body) VALUES (?, ?)"
# Served by the index of the ids. The plus sign hides the column's type from the converters of a caller's connection.
_TAKEN = "SELECT +id FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))"


class JobConnection(sqlite3.Connection):
    """A connection on which `SqliteJobTable` can finish many jobs with one statement."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        #: The result for each `seq`, while a statement stores them.
        self.results: dict[int, bytes | None] = {}
        self.create_function("dibs_result", 1, self.results.get)


class Inserts:
    """The methods of `JobTable` that an enqueue needs."""

    def insert(self, connection: Connection, jobs: Iterable[rows.JobRow]) -> None:
        connection.executemany(_INSERT, map(astuple, jobs))

    def insert_fast(self, connection: Connection, fast_rows: Iterable[rows.Alike]) -> None:
        """Bind the shared values of neighbours once, in one statement.

        Most jobs are enqueued together with others of their task. Such a statement takes half the time of single
        inserts, and does not release the GIL in between.
        """
        width = len(rows.OWN)
        for shared, alike in groupby(fast_rows, itemgetter(0)):
            own = list(chain.from_iterable(each for _, each in alike))
            done = 0
            while left := (len(own) - done) // width:
                count = min(_AT_ONCE, 1 << left.bit_length() - 1)
                end = done + count * width
                connection.execute(_insertion(count), (*shared, *own[done:end]))
                done = end

    def store_bodies(self, connection: Connection, messages: Iterable[Message]) -> None:
        # The length comes first, which saves a call for each small job.
        if large := [
            (each.id, each.body) for each in messages if len(each.body) > BODY_BYTES and rows.is_apart(each)
        ]:
            connection.executemany(_INSERT_BODY, large)

    def is_duplicate(self, fault: Exception) -> bool:
        code = getattr(fault, "sqlite_errorcode", None)
        return code in (sqlite3.SQLITE_CONSTRAINT_UNIQUE, sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY)

    def find_taken(self, connection: Connection, ids: Sequence[str]) -> set[str]:
        return {job_id for (job_id,) in connection.execute(_TAKEN, (json.dumps(ids),))}


INSERTS = Inserts()


class FastEnqueue:
    """Does as the methods of `Transaction` with the same names, for jobs without keys or a flow."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def enqueue(self, sends: Sequence[rows.NewJobs]) -> None:
        for is_fast, group in groupby(sends, lambda send: bool(send.fast_rows)):
            if is_fast:
                INSERTS.insert_fast(self._connection, chain.from_iterable(send.fast_rows for send in group))
                continue
            for send in group:
                INSERTS.insert(self._connection, send.rows)
                INSERTS.store_bodies(self._connection, send.messages)
                tags.store_visible(self._connection, send.messages)

    def explain(self, fault: Exception, send: rows.NewJobs, location: str) -> DibsError:
        taken = INSERTS.find_taken(self._connection, send.ids) if INSERTS.is_duplicate(fault) else None
        return send.explain(fault, taken, location)


@functools.cache
def _insertion(count: int) -> str:
    """Return the statement for `count` plain jobs, which is a power of two."""
    return f"{_INSERT_FAST} VALUES " + ", ".join(f"({_fast_values(index)})" for index in range(count))


def _fast_values(index: int) -> str:
    """Return the values of one job for `_INSERT_FAST`. The shared parameters come first, then those of each job."""
    shared = range(1, 1 + len(rows.SHARED))
    first = shared.stop + index * len(rows.OWN)
    parameters = [f"?{number}" for number in (*shared, *range(first, first + len(rows.OWN)))]
    return ", ".join([*map(str, _CONSTANTS.values()), *parameters])


#: Takes the shared and the own values of one plain job. Inserts nothing if the schema's version has changed.
INSERT_ONE = (
    f"{_INSERT_FAST} SELECT {_fast_values(0)} FROM dibs_meta WHERE {SCHEMA_VERSION} BETWEEN oldest AND version"
)
