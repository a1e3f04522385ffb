"""SQLite's fast path for producers: inserts plain jobs without `Transaction`, because they have no consequences.

`INSERT_ONE` stores a lone job in a single call into SQLite. `consumer/fast_path.py` is the workers' fast path.
"""
# ruff: noqa: S608 -- built from constants

from __future__ import annotations

import functools
import sqlite3
from collections.abc import Iterable
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

from dibs.brokers.sql import rows
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.schema import SCHEMA_VERSION
from dibs.brokers.tables.states import READY

#: See `JobTable.faults`.
FAULTS = (sqlite3.IntegrityError, sqlite3.ProgrammingError, sqlite3.InterfaceError, OverflowError, UnicodeError)

#: The most rows that one statement inserts. More gain nothing, and each connection must parse the statement.
_AT_ONCE = 64
#: The columns that are the same for every plain job.
_CONSTANTS = {"state": READY, "attempt": 1, "crashes": 0, "suspect": 0, "private": 0}
_INSERT_FAST = f"INSERT INTO dibs_jobs ({', '.join([*_CONSTANTS, *rows.SHARED, *rows.OWN])})"


class JobConnection(sqlite3.Connection):
    """A connection on which `SqliteJobTable` can finish many jobs with one statement."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        #: The result for each `seq`, while a statement stores them.
        self.results: dict[int, bytes | None] = {}
        self.create_function("dibs_result", 1, self.results.get)


def insert_fast(connection: Connection, fast_rows: Iterable[rows.Alike]) -> None:
    """Insert plain jobs in this order. Neighbours with the same shared values bind them once, in one statement.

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
INSERT_ONE = f"{_INSERT_FAST} SELECT {_fast_values(0)} FROM dibs_meta WHERE version = {SCHEMA_VERSION}"
