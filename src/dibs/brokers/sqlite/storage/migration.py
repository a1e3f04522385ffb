"""Migrates the tables from versions 1 and 2 to version 3.

Version 1 has no place for finished jobs. Both versions store large bodies in the jobs' rows, and those stay there.

The file is copied first. The migration runs in the caller's write transaction, so other processes see either the old
tables or the new ones, and a crash leaves the old ones.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import suppress
from pathlib import Path

from dibs.brokers.tables import schema
from dibs.system.files import create_private

#: The versions that can be migrated.
OLDER = (1, 2)

_COPY = "VACUUM INTO ?"
#: By version: the statements that make room for the new tables.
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
#: By version: the statements that fill them. A job of version 1 gets the default `keep` of a day.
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
    """Migrate the tables to the current version.

    Args:
        connection: in a write transaction.
        reader: another connection, which sees the file as it was.
        path: of the file. The copy is stored beside it, with the suffix `.v1` or `.v2`.
        version: of the tables; one of `OLDER`.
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
    """Tell whether a statement creates something that a file of that version lacks, or has in another form."""
    if version == 1:  # the workers of the old version stay in their table until their locks are free
        return "CREATE TABLE dibs_workers" not in statement
    return "CREATE TABLE dibs_bodies" in statement


def copy_of(path: Path, version: int) -> Path:
    """Return the path of the copy that was made before the migration from that version."""
    return path.with_name(f"{path.name}.v{version}")


def _keep_copy(reader: sqlite3.Connection, copy: Path) -> None:
    """Copy the database to that path, atomically and durably."""
    unfinished = copy.with_name(f"{copy.name}.part")
    unfinished.unlink(missing_ok=True)
    # Created first, with the database's own mode. SQLite accepts an empty file; its own is world-readable.
    descriptor = create_private(unfinished)
    try:
        try:
            reader.execute(_COPY, (str(unfinished),))
            os.fsync(descriptor)
        finally:
            os.close(descriptor)  # Windows cannot rename or remove an open file
        unfinished.replace(copy)
    except BaseException:
        with suppress(OSError):
            unfinished.unlink()
        raise
