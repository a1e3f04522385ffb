"""Collects diagnostics of a database file and its surroundings for `dibs doctor`, which judges them.

It changes nothing: it creates no table or directory, and runs no migration.
"""
# ruff: noqa: S608 -- built from constants

import os
import socket
import sqlite3
import struct
import subprocess
import time
from contextlib import closing
from pathlib import Path

import msgspec

from dibs.brokers.sql.workers import Worker, read_all, receipts_of
from dibs.brokers.sqlite.liveness import HELD, Liveness, examine, lock_path
from dibs.brokers.sqlite.storage import migration
from dibs.brokers.sqlite.storage.errors import is_corrupt, translate
from dibs.brokers.sqlite.storage.filesystem import check_mount, check_synced, explain_read_only, is_shared
from dibs.brokers.sqlite.storage.locks import readers, writers
from dibs.brokers.sqlite.storage.store import RELEASED_VERSION, TABLES, check_place, check_reachable
from dibs.brokers.tables.schema import SCHEMA_VERSION, objects, read_versions
from dibs.brokers.tables.states import CANCELLED, DEAD, DONE, QUEUED, RUNNING
from dibs.errors import BrokerError, StoreUnusable
from dibs.model.diagnostics import Diagnostics, FileDiagnostics, SqliteDiagnostics, WorkerRow
from dibs.system.files import HAS_MODES, disk_space, file_uri
from dibs.system.mounts import find_filesystem
from dibs.system.processes import is_stopped

#: Seconds to wait for a process that has locked the file.
_TIMEOUT = 2.0
#: Seconds until a held write lock is checked again. Most holders need a few milliseconds.
_PAUSE = 1.0
#: Lines of `quick_check` that are shown.
_MOST_DAMAGE = 10
#: Up to this size, the whole file is always checked. That takes less than a second.
_SMALL_BYTES = 32 * 1024 * 1024

# Counts the jobs in an unknown state. A covering index serves each subquery.
_STRANGE = f"""
SELECT (SELECT count(*) FROM dibs_jobs)
    {" ".join(f"- (SELECT count(*) FROM dibs_jobs WHERE state = {state})" for state in (*QUEUED, RUNNING, DEAD))}
    - (SELECT count(*) FROM dibs_jobs WHERE state IN ({DONE}, {CANCELLED}) AND state >= {DONE})
"""


def diagnose(location: Path, server: str, *, is_unsafe: bool, is_deep: bool) -> Diagnostics:
    """Examine the file and its surroundings."""
    path = Path(os.path.realpath(location))
    store = examine_file(path, is_allowed=is_unsafe, is_deep=is_deep)
    is_usable = store.trouble is None and store.schema == SCHEMA_VERSION and store.has_run_directory
    is_usable = is_usable and not store.lost_tables and (is_unsafe or not store.is_network)
    return Diagnostics(
        location=str(location),
        server=server,
        store=store,
        has_queues=is_usable,
        has_jobs=is_usable,
        has_workers=is_usable,
    )


def examine_file(path: Path, *, is_allowed: bool, is_deep: bool) -> SqliteDiagnostics:
    """Return the diagnostics of the database at `path`.

    Args:
        path: the file, with symbolic links resolved.
        is_allowed: the URL allows any file system.
        is_deep: also make SQLite check the whole file, however large it is.
    """
    directory = path.with_name(path.name + "-run")
    kind = find_filesystem(path.parent)
    diagnostics = SqliteDiagnostics(
        path=str(path),
        sqlite=sqlite3.sqlite_version,
        known_schema=SCHEMA_VERSION,
        filesystem=kind,
        is_network=is_shared(kind),
        is_allowed=is_allowed,
        run_directory=str(directory),
        has_run_directory=False,
    )
    changes: dict[str, object] = {}
    try:
        check_reachable(path)
        changes["has_run_directory"] = directory.is_dir()
        copies = [migration.copy_of(path, version) for version in range(1, SCHEMA_VERSION)]
        changes["copies"] = [str(copy) for copy in copies if copy.exists()]
        changes["is_missing"] = path.parent.is_dir() and not path.exists()
        check_place(path, may_create=False)
        if not is_allowed:
            check_mount(path)
            check_synced(path)
        if cause := explain_read_only(path):
            raise StoreUnusable(cause)
        changes |= _surroundings(path, directory)  # before SQLite opens it, which creates -wal and -shm files
        with closing(_open(path)) as connection:
            if is_deep or _is_quick_to_check(connection, path):  # first, because damage may make other reads fail
                changes["damage"] = _damage(connection)
            changes |= _lock(connection, path)
            changes |= _content(connection, directory)
    except sqlite3.Error as error:
        changes["trouble"] = str(translate(error, path))
        changes["is_damaged"] = is_corrupt(error)
    except (OSError, BrokerError) as error:
        changes["trouble"] = str(error)
    return msgspec.structs.replace(diagnostics, **changes)


def _open(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(f"{file_uri(path)}?mode=rw", uri=True, timeout=_TIMEOUT, isolation_level=None)
    connection.execute("PRAGMA query_only = 1")
    connection.execute("PRAGMA wal_autocheckpoint = 0")
    return connection


def _surroundings(path: Path, directory: Path) -> dict[str, object]:
    shm = path.with_name(path.name + "-shm")
    wal = path.with_name(path.name + "-wal")
    return {
        "free_bytes": disk_space(path.parent).free_bytes,
        "size_bytes": path.stat().st_size,
        "files": [_file(each) for each in (path, wal, shm, directory) if each.exists()],
        "wal_backlog_bytes": _backlog(shm),
        "readers": readers(path),
    }


def _file(path: Path) -> FileDiagnostics:
    found = path.stat()
    return FileDiagnostics(
        path=str(path),
        owner=found.st_uid,
        mode=found.st_mode & (0o7777 if HAS_MODES else 0o700),
        is_usable=os.access(path, os.R_OK | os.W_OK),
    )


def _backlog(shm: Path) -> int | None:
    """Return how many bytes of the WAL are not in the database yet.

    Another process reads the file, because closing it here would release this process's locks on it.

    Source: https://sqlite.org/walformat.html, the WAL-index header: page size at byte 14, last frame at 16, frames
    copied at 96; all in native byte order.
    """
    if not shm.exists():
        return 0
    try:
        ran = subprocess.run(["head", "-c", "100", str(shm)], capture_output=True, timeout=_TIMEOUT, check=True)
        page, frames, copied = (
            int(struct.unpack_from(form, ran.stdout, at)[0]) for form, at in (("=H", 14), ("=I", 16), ("=I", 96))
        )
    except OSError, subprocess.SubprocessError, struct.error:
        return None
    return max(0, frames - copied) * ((65536 if page == 1 else page) + 24)


def _lock(connection: sqlite3.Connection, path: Path) -> dict[str, object]:
    """Return the process that blocks all writers: it holds the lock at two checks, with no commit between."""

    def see() -> tuple[list[int], object]:
        pids = writers(path)
        return pids, connection.execute("PRAGMA data_version").fetchone()

    seen = pids, _ = see()
    if not pids:
        return {}
    time.sleep(_PAUSE)
    return {"locked_by": pids[0], "is_locker_stopped": is_stopped(pids[0])} if see() == seen else {}


def _is_quick_to_check(connection: sqlite3.Connection, path: Path) -> bool:
    """An application's tables may need its own functions and collations, without which the check fails."""
    tables = connection.execute(TABLES).fetchall()
    return path.stat().st_size <= _SMALL_BYTES and all(name.startswith("dibs_") for (name,) in tables)


def _damage(connection: sqlite3.Connection) -> list[str]:
    """Return the faults that SQLite finds in the whole file."""
    try:
        said = [str(line) for (line,) in connection.execute(f"PRAGMA quick_check({_MOST_DAMAGE})")]
    except sqlite3.DatabaseError as error:
        if not is_corrupt(error):
            raise
        return [str(error)]  # too damaged even for the check
    return [] if said == ["ok"] else said


def _content(connection: sqlite3.Connection, directory: Path) -> dict[str, object]:
    tables = {name for (name,) in connection.execute(TABLES)}
    found: dict[str, object] = {"other_tables": sorted(name for name in tables if not name.startswith("dibs_"))}
    if tables.isdisjoint(("dibs_meta", "dibs_jobs")):
        return found
    stored = read_versions(connection) if "dibs_meta" in tables else None
    found["schema"] = version = None if stored is None else stored.as_seen_by(SCHEMA_VERSION)
    if version not in {None, SCHEMA_VERSION}:
        return found
    lost = _find_lost(connection, "TABLE")
    if version is None:  # a migration does no harm to tables that need none
        lost["the row of dibs_meta"] = f"INSERT INTO dibs_meta (version) VALUES ({RELEASED_VERSION});"
    found |= {"lost_tables": lost, "lost_indexes": _find_lost(connection, "INDEX")}
    if not lost:
        (found["strange_rows"],) = connection.execute(_STRANGE).fetchone()
        workers = read_all(connection)
        found["workers"] = [_describe_worker(connection, directory, worker) for worker in workers]
    return found


def _find_lost(connection: sqlite3.Connection, kind: str) -> dict[str, str]:
    """Return the missing tables or indexes, each with its statement."""
    present = {name for (name,) in connection.execute("SELECT name FROM sqlite_schema")}
    return {
        name: f"{text};" for name, text in objects().items() if f" {kind} {name} " in text and name not in present
    }


def _describe_worker(connection: sqlite3.Connection, directory: Path, worker: Worker) -> WorkerRow:
    (held,) = connection.execute(HELD, receipts_of(worker.id)).fetchone()
    with examine(directory, worker) as liveness:
        is_alive = liveness is Liveness.ALIVE
    return WorkerRow(
        id=worker.id,
        host=worker.host,
        pid=worker.pid,
        lock=str(lock_path(directory, worker.id)),
        held=held,
        is_unproven=liveness is Liveness.UNKNOWN,
        is_stopped=is_alive and worker.host == socket.gethostname() and is_stopped(worker.pid),
    )
