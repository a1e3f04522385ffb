"""Rewrites placeholders such as `?1` to `?` on Python 3.12.0 to 3.12.3. On other versions it does nothing.

There, `sqlite3` takes them for names and warns (python/cpython#117995). The warning filters belong to the program.
"""

from __future__ import annotations

import functools
import re
import sqlite3
import sys
from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Any

from dibs.brokers.tables.connection import Connection

_IS_AFFECTED = (3, 12) <= sys.version_info < (3, 12, 4)


class SqliteConnection(sqlite3.Connection):
    """The `factory` for every connection that runs shared statements."""

    if _IS_AFFECTED:

        def execute(self, statement: str, parameters: Any = (), /) -> sqlite3.Cursor:
            statement, arrange = _rewrite(statement)
            return super().execute(statement, arrange(parameters))

        def executemany(self, statement: str, parameters: Iterable[Any], /) -> sqlite3.Cursor:
            statement, arrange = _rewrite(statement)
            return super().executemany(statement, map(arrange, parameters))


def adapt(connection: sqlite3.Connection, cursor: sqlite3.Cursor) -> Connection:
    """Let a cursor of the program's own connection run shared statements."""
    return _AdaptedCursor(cursor) if _IS_AFFECTED and not _has_lowered_limit(connection) else cursor


def _has_lowered_limit(connection: sqlite3.Connection) -> bool:
    """A rewritten statement has more parameters, and a warning is better than an error."""
    kind, default = sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 32766
    return hasattr(connection, "getlimit") and connection.getlimit(kind) < default  # a wrapper may lack it


class _AdaptedCursor:
    def __init__(self, cursor: sqlite3.Cursor) -> None:
        self._cursor = cursor

    def execute(self, statement: str, parameters: Any = (), /) -> sqlite3.Cursor:
        statement, arrange = _rewrite(statement)
        return self._cursor.execute(statement, arrange(parameters))

    def executemany(self, statement: str, parameters: Iterable[Any], /) -> sqlite3.Cursor:
        statement, arrange = _rewrite(statement)
        return self._cursor.executemany(statement, map(arrange, parameters))


@functools.lru_cache(maxsize=512)
def _rewrite(statement: str) -> tuple[str, Callable[[Any], Any]]:
    """Return the statement without numbers, and a function that arranges its parameters to match."""
    indexes: list[int] = []

    def replace(found: re.Match[str]) -> str:
        if found[1] is None:  # a comment or quoted text
            return found[0]
        indexes.append(int(found[1]) - 1 if found[1] else max(indexes, default=-1) + 1)
        return "?"

    rewritten = re.sub(r"""--.*|'[^']*'|"[^"]*"|\?(\d*)""", replace, statement)
    if rewritten == statement:
        return statement, lambda parameters: parameters
    return rewritten, itemgetter(*indexes) if len(indexes) > 1 else lambda parameters: (parameters[indexes[0]],)
