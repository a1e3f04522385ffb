"""From versions 1 and 2 of the tables to version 3.

What done jobs leave behind has no place in version 1, and in both large bodies stand in the rows of their jobs: those
that do are left there.

Everything happens in the caller's write transaction, so that others see the old tables or the new ones, and a crash
leaves the old ones. A copy of the file as it was is made first.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import suppress
from pathlib import Path

from dibs.brokers.tables import schema
from dibs.system.files import create_private

#: The versions that can be brought to this one's.
OLDER = (1, 2)

_COPY = "VACUUM INTO ?"
#: By version: what makes room for the new tables.
_MOVE_AWAY = {
    1: (
        "DROP INDEX dibs_ready",
        "DROP INDEX dibs_delayed",
        "DROP INDEX dibs_running",
        "DROP INDEX dibs_dead",
        "ALTER TABLE dibs_jobs RENAME TO dibs_jobs_1",
        "ALTER TABLE dibs_queues RENAME TO dibs_queues_1",
        "DROP TABLE dibs_meta",
    ),
    2: (),
}
#: By version: what fills them. A job of version 1 is kept for a day when it is done, as one that says nothing else.
_BRING = {
    1: (
        "INSERT INTO dibs_queues (name) SELECT name FROM dibs_queues_1",
        """
        INSERT INTO dibs_jobs (seq, id, queue, state, priority, due, expires, receipt, returns, attempt, crashes,
                               suspect, enqueued, unknown_since, keep, private, task, content_type, headers,
                               properties, error, reason, death_error, ended, worker, body)
        SELECT seq, id, queue, state, priority, due, expires, receipt, returns, attempt, crashes,
               suspect, enqueued, unknown_since, 86400000, 0, task, content_type, headers,
               properties, error, reason, death_error, died, worker, body
        FROM dibs_jobs_1 ORDER BY seq
        """,
        "DROP TABLE dibs_jobs_1",
        "DROP TABLE dibs_queues_1",
    ),
    2: (),
}


def migrate(connection: sqlite3.Connection, reader: sqlite3.Connection, path: Path, version: int) -> None:
    """Bring the tables to this version.

    Args:
        connection: in a write transaction.
        reader: another one to the same file, which sees it as it was.
        path: of the file. The copy stands beside it, its name ending in `.v1` or `.v2`.
        version: the tables', one of OLDER.
    """
    _keep_copy(reader, copy_of(path, version))
    for statement in _MOVE_AWAY[version]:
        connection.execute(statement)
    for statement in schema.statements():
        if _is_new(statement, version):
            connection.execute(statement)
    for statement in _BRING[version]:
        connection.execute(statement)
    schema.write_version(connection)
    schema.extend(connection)


def _is_new(statement: str, version: int) -> bool:
    """Tell whether a statement makes what a file of that version has not, or not in this form."""
    if version == 1:  # the workers of the old version stay in their table until their locks are free
        return "CREATE TABLE dibs_workers" not in statement
    return "CREATE TABLE dibs_bodies" in statement


def copy_of(path: Path, version: int) -> Path:
    """Return where the file is to be found as it was in that version."""
    return path.with_name(f"{path.name}.v{version}")


def _keep_copy(reader: sqlite3.Connection, copy: Path) -> None:
    """Make a copy of the database under that name, whole and on the disk, or none."""
    unfinished = copy.with_name(f"{copy.name}.part")
    unfinished.unlink(missing_ok=True)
    # Made first, with the database's own mode: SQLite takes an empty file, and would make one that all may read.
    descriptor = create_private(unfinished)
    try:
        reader.execute(_COPY, (str(unfinished),))
        os.fsync(descriptor)
        unfinished.rename(copy)
    except BaseException:
        with suppress(OSError):
            unfinished.unlink()
        raise
    finally:
        os.close(descriptor)
