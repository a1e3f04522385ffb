"""Keeps the end of a SQLAlchemy savepoint from committing the jobs of `enqueue_in`.

By default, `sqlite3` sends BEGIN only before a write. A savepoint that comes earlier is the transaction itself, and
its RELEASE commits. A second savepoint of the same name takes that RELEASE, so the first one stays open until the
session commits or rolls back. After a BEGIN, this changes nothing.
"""

from __future__ import annotations

import weakref
from typing import Any

#: In `Connection.info`: the transaction, weakly, and the name of its savepoint that must stay open.
_KEPT = "dibs_savepoint"


def keep_open(connection: Any) -> None:
    """Make the transaction of a SQLAlchemy connection outlast its present savepoints."""
    if (savepoint := connection.get_nested_transaction()) is None:
        return
    driver = connection.connection.dbapi_connection
    if getattr(driver, "isolation_level", None) is None or getattr(driver, "autocommit", None) is True:
        return  # the program sends BEGIN itself, or expects RELEASE to commit
    transaction = weakref.ref(connection.get_transaction())
    if connection.info.get(_KEPT, (None,))[0] == transaction:
        return
    from sqlalchemy import event  # noqa: PLC0415 -- not a dependency, but the caller has imported it

    while savepoint._previous_nested is not None:  # noqa: SLF001 -- no public name leads to the outermost one
        savepoint = savepoint._previous_nested  # noqa: SLF001
    connection.info[_KEPT] = transaction, savepoint._savepoint  # noqa: SLF001
    if not event.contains(connection, "release_savepoint", _before_release):
        event.listen(connection, "release_savepoint", _before_release)


def _before_release(connection: Any, name: str, _: object) -> None:
    if connection.info.get(_KEPT) == (weakref.ref(connection.get_transaction()), name):
        connection.connection.dbapi_connection.execute(f'SAVEPOINT "{name}"')
