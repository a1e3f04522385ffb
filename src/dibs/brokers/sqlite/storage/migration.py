"""Migrates the tables from schema 3, of dibs 0.1.0 to 0.7.0, to schema 4.

Each of those releases added tables and columns, so a file can lack any later one. An older release could also share
the file with a newer one, and left those tables behind when it changed a job.

The file is copied first. The migration runs in the caller's write transaction, so other processes see either the old
tables or the new ones, and a crash leaves the old ones. Every step also works on today's tables, because the
doctor gives the old version to a copy that has lost its own.
"""
# ruff: noqa: S608 -- built from constants

import os
import sqlite3
from contextlib import closing, suppress
from itertools import batched, starmap
from pathlib import Path

from dibs.brokers.sql import workers
from dibs.brokers.sql.gate import parking
from dibs.brokers.sql.gate.order_table import IS_UNFINISHED
from dibs.brokers.sql.transitions import Transaction
from dibs.brokers.sqlite import liveness
from dibs.brokers.sqlite.tables.job_table import JOBS
from dibs.brokers.tables import migration, schema
from dibs.brokers.tables.migration import RENAMED_COLUMNS, RENAMED_TABLES
from dibs.brokers.tables.states import DEAD, DELAYED, PARKED, READY
from dibs.brokers.tables.versions import OLDER_WORKERS, describe_migration
from dibs.errors import StoreUnusable
from dibs.model.keys import KEYS
from dibs.system.files import create_private, give_away

_COLUMNS = "SELECT name FROM pragma_table_info(?)"
#: Each with its table and its type.
_ADDED_COLUMNS = (
    ("dibs_meta", "oldest", "INTEGER NOT NULL DEFAULT 0"),
    ("dibs_jobs", "error_group", "TEXT"),
    ("dibs_waiting", "fair", "TEXT"),
    ("dibs_waiting", "turn", "INTEGER"),
)
#: The tables that are created again, each with its earlier name.
_REBUILT = {table: table for table, *_ in RENAMED_COLUMNS} | {"dibs_passes": "dibs_passes"}
_REBUILT |= {new: old for old, new in RENAMED_TABLES}
_DROPPED_INDEXES = "dibs_journal_first", "dibs_delayed", "dibs_dead"
_WORKERS = "SELECT id, host, pid, boot, {}, queues, slot FROM dibs_workers ORDER BY id"
_TAKE_GROUPS = f"""
UPDATE dibs_jobs SET error_group = found.error_group FROM dibs_letters AS found
WHERE seq = letter AND ended = died AND state = {DEAD}
"""

#: The jobs that are repaired together.
_BATCH = 1000
_DELETE_ORPHANS = (
    *(
        f"DELETE FROM {table} WHERE NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE id = job)"
        for table in ("dibs_tags", "dibs_merges")
    ),
    migration.DELETE_VOID_JOURNALS.format("dibs_jobs"),
)
#: The jobs with keys that an older release has made ready, or has moved here.
_UNPARKED = f"""
SELECT id FROM dibs_jobs WHERE +state IN ({PARKED}, {READY}, {DELAYED}) AND CASE
    WHEN state = {PARKED} THEN NOT EXISTS (SELECT 1 FROM dibs_waiting WHERE place = seq AND of_queue = queue)
    ELSE instr(headers, '"{KEYS}"') END
ORDER BY seq
"""
_ENDED_IN_ORDER = f"SELECT job FROM dibs_order WHERE NOT EXISTS (SELECT 1 FROM dibs_jobs WHERE {IS_UNFINISHED})"
#: The members of unfinished flows that have ended without their step, or whose dead letter was replayed or dropped.
_OUTDATED_MEMBERS = f"""
SELECT job FROM dibs_flows CROSS JOIN dibs_members AS step USING (flow)
WHERE (unfinished > 0 OR stalled > 0) AND flow NOT IN (SELECT flow FROM dibs_cancel_backlog) AND CASE
    WHEN step.state IN ('done', 'cancelled', 'skipped') THEN false
    WHEN step.state = 'pending' AND needed_cancelled > 0 THEN false  -- the end of its last input cancels it
    WHEN step.state = 'dead' THEN (SELECT state FROM dibs_jobs WHERE id = job) IS NOT {DEAD}
    ELSE ifnull((SELECT state FROM dibs_jobs WHERE id = job), {DEAD}) >= {DEAD} END
ORDER BY flow, step.rowid
"""


def migrate(connection: sqlite3.Connection, reader: sqlite3.Connection, path: Path) -> str:
    """Migrate the tables to the current version, and return a notice for the user.

    Args:
        connection: in a write transaction, so no worker can register.
        reader: another connection, which sees the file as it was.
        path: of the file, with symbolic links resolved.

    Raises:
        StoreUnusable: an older worker may be alive.
    """
    (version,) = connection.execute("SELECT version FROM dibs_meta").fetchone()
    if version < schema.OLDEST:
        _refuse_workers(connection, path)
    _keep_copy(reader, path, copy := copy_of(path, version))
    _change_tables(connection)
    _repair_jobs(connection)
    schema.write_versions(connection)
    notice = describe_migration(str(path), version, schema.SCHEMA_VERSION)
    return f"{notice} Once you know that you will not go back, delete its copy {copy}"


def copy_of(path: Path, version: int) -> Path:
    """Return the path of the copy that was made before the migration from that version."""
    return path.with_name(f"{path.name}.v{version}")


def _refuse_workers(connection: sqlite3.Connection, path: Path) -> None:
    alive, unknown = [], []
    column = "lock" if "lock" in _columns(connection, "dibs_workers") else "liveness"
    for worker in starmap(workers.Worker, connection.execute(_WORKERS.format(column)).fetchall()):
        with liveness.examine(path.with_name(f"{path.name}-run"), worker) as found:
            if found is liveness.Liveness.ALIVE:
                alive.append(worker)
            elif found is liveness.Liveness.UNKNOWN:
                unknown.append(worker)
    if alive or unknown:
        text = f"{path}: " + OLDER_WORKERS.format(", ".join(worker.name for worker in alive or unknown))
        if not alive:
            fix = liveness.declare_dead(path, [worker.id for worker in unknown])
            text += (
                f" Their lock files are missing or unreadable, as in a restored backup. If they are dead, run: {fix}"
            )
        raise StoreUnusable(text)


def _keep_copy(reader: sqlite3.Connection, path: Path, copy: Path) -> None:
    """Copy the pages, atomically and durably. VACUUM INTO would need the application's functions and collations."""
    reader.executescript("BEGIN; SELECT count(*) FROM sqlite_schema")  # `backup` would wait for a lock for ever
    unfinished = copy.with_name(f"{copy.name}.part")
    unfinished.unlink(missing_ok=True)
    # Created first, for the file's owner alone. SQLite accepts an empty file; its own is world-readable.
    descriptor = create_private(unfinished)
    try:
        try:
            give_away(descriptor, path)
            with closing(sqlite3.connect(unfinished)) as target:
                target.execute("PRAGMA journal_mode = OFF")
                reader.backup(target)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)  # Windows cannot rename or remove an open file
        unfinished.replace(copy)
    except BaseException:
        with suppress(OSError):
            unfinished.unlink()
        raise


def _change_tables(connection: sqlite3.Connection) -> None:
    current = schema.objects()
    for table, column, kind in _ADDED_COLUMNS:
        if (found := _columns(connection, table)) and column not in found:
            connection.execute(f"ALTER TABLE {table} ADD COLUMN {column} {kind}")
    for index in _DROPPED_INDEXES:
        connection.execute(f"DROP INDEX IF EXISTS {index}")
    starts = connection.execute("SELECT name, seq FROM sqlite_sequence WHERE name = 'dibs_workers'").fetchall()
    for table, old in _REBUILT.items():
        _rebuild(connection, old, table, current[table])
    connection.execute("DELETE FROM sqlite_sequence WHERE name = 'dibs_workers'")
    connection.executemany("INSERT INTO sqlite_sequence VALUES (?, ?)", starts)  # no worker's id may return
    _change_rows(connection)
    present = {name for (name,) in connection.execute("SELECT name FROM sqlite_schema")}
    for name, statement in current.items():
        if name not in present:
            connection.execute(statement)


def _columns(connection: sqlite3.Connection, table: str) -> list[str]:
    return [name for (name,) in connection.execute(_COLUMNS, (table,))]


def _rebuild(connection: sqlite3.Connection, old: str, table: str, creation: str) -> None:
    """Create a table with the rows of an old one, if that exists.

    ALTER TABLE RENAME would fail on a view that needs the application's extensions.
    """
    if not (columns := _columns(connection, old)):
        connection.execute(creation.replace("TABLE", "TABLE IF NOT EXISTS", 1))
        return
    connection.execute(f"CREATE TABLE dibs_migrating AS SELECT * FROM {old}")
    connection.execute(f"DROP TABLE {old}")
    connection.execute(f"DROP TABLE IF EXISTS {table}")  # an empty one, from the doctor's repair of an old copy
    connection.execute(creation)
    renamed = {before: after for name, before, after in RENAMED_COLUMNS if name == table}
    kept = {name: new for name in columns if (new := renamed.get(name, name)) in _columns(connection, table)}
    targets, sources = ", ".join(kept.values()), ", ".join(kept)
    connection.execute(f"INSERT INTO {table} ({targets}) SELECT {sources} FROM dibs_migrating ORDER BY rowid")
    connection.execute("DROP TABLE dibs_migrating")


def _change_rows(connection: sqlite3.Connection) -> None:
    connection.execute(migration.NAME_STATES.format("dibs_jobs"))
    for statement in migration.SPLIT_PASSES:
        connection.execute(statement.format("instr"))
    for twin, merge in (
        ("dibs_terms", f"REPLACE INTO dibs_limits {migration.MERGED_LIMITS}"),
        ("dibs_letters", _TAKE_GROUPS),
    ):
        if _columns(connection, twin):
            connection.execute(merge)
            connection.execute(f"DROP TABLE {twin}")


def _repair_jobs(connection: sqlite3.Connection) -> None:
    """Do what the older of two releases has left undone. This runs today's code, so it must be the last step."""
    changing = Transaction(connection, JOBS)

    def find(statement: str) -> list[tuple[str, ...]]:
        return list(batched((job for (job,) in connection.execute(statement)), _BATCH, strict=False))

    for statement in _DELETE_ORPHANS:
        connection.execute(statement)
    for ids in find(_UNPARKED):
        parking.park(connection, JOBS, ids)
    for ids in find(_ENDED_IN_ORDER):
        changing.leave_orders(ids)
    for ids in find(_OUTDATED_MEMBERS):
        changing.flows().catch_up(ids)
