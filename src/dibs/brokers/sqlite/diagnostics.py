"""Looks at a database file and at what is around it, for `dibs doctor`.

Changes nothing: no tables are made or brought to another form, and no directory. Knows facts, not what is wrong with
them.
"""

from __future__ import annotations

import os
import socket
import sqlite3
import struct
import subprocess
import time
from contextlib import closing
from pathlib import Path

import msgspec

from dibs.brokers.sqlite import counts, migration
from dibs.brokers.sqlite.errors import is_corrupt, translate
from dibs.brokers.sqlite.filesystem import check_mount, explain_read_only, find_filesystem, is_shared
from dibs.brokers.sqlite.liveness import HELD, Liveness, Worker, examine, lock_path, receipts_of
from dibs.brokers.sqlite.locks import readers, writers
from dibs.brokers.sqlite.path_checks import check_place, check_reachable
from dibs.brokers.tables.schema import SCHEMA_VERSION, read_version
from dibs.errors import BrokerError, StoreUnusable
from dibs.model.facts import FileFacts, StoreFacts, WorkerRow

#: Seconds that a look waits for who has the file locked.
_TIMEOUT = 2.0
#: Seconds after which the write lock is looked at again, where somebody has it: most have it for some milliseconds.
_PAUSE = 1.0
#: Lines of `quick_check` that are shown.
_MOST_DAMAGE = 10

_TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite^_%' ESCAPE '^'"
# Each is served by an index alone: all jobs, less those in the states that there are.
_STRANGE = """
SELECT (SELECT count(*) FROM dibs_jobs)
    - (SELECT count(*) FROM dibs_jobs WHERE state = 0) - (SELECT count(*) FROM dibs_jobs WHERE state = 1)
    - (SELECT count(*) FROM dibs_jobs WHERE state = 2) - (SELECT count(*) FROM dibs_jobs WHERE state = 3)
    - (SELECT count(*) FROM dibs_jobs WHERE state IN (4, 5) AND state >= 4)
"""


def look(path: Path, *, is_allowed: bool, is_deep: bool) -> StoreFacts:
    """Return what there is to be seen of the database at `path`.

    Args:
        path: of the file, with symbolic links resolved.
        is_allowed: the URL says to use any file system.
        is_deep: have SQLite read the whole file, too.
    """
    directory = path.with_name(path.name + "-run")
    kind = find_filesystem(path.parent)
    facts = StoreFacts(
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
        copies = [migration.copy_of(path, version) for version in migration.OLDER]
        changes["copies"] = [str(copy) for copy in copies if copy.exists()]
        changes["is_missing"] = path.parent.is_dir() and not path.exists()
        check_place(path, may_create=False)
        if not is_allowed:
            check_mount(path)
        if cause := explain_read_only(path):
            raise StoreUnusable(cause)
        changes |= _surroundings(path, directory)  # before SQLite opens it, which makes a -wal and a -shm
        with closing(_open(path)) as connection:
            if is_deep:  # first: what is damaged may keep all else from being read
                changes["damage"] = _damage(connection)
            changes |= _lock(connection, path)
            changes |= _content(connection, directory)
    except sqlite3.Error as error:
        changes["trouble"] = str(translate(error, path))
        changes["is_damaged"] = is_corrupt(error)
    except (OSError, BrokerError) as error:
        changes["trouble"] = str(error)
    return msgspec.structs.replace(facts, **changes)


def _open(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(f"{path.as_uri()}?mode=rw", uri=True, timeout=_TIMEOUT, isolation_level=None)
    connection.execute("PRAGMA query_only = 1")
    connection.execute("PRAGMA wal_autocheckpoint = 0")
    return connection


def _surroundings(path: Path, directory: Path) -> dict[str, object]:
    disk = os.statvfs(path.parent)
    shm = path.with_name(path.name + "-shm")
    wal = path.with_name(path.name + "-wal")
    return {
        "free_bytes": disk.f_bavail * disk.f_frsize,
        "size_bytes": path.stat().st_size,
        "files": [_file(each) for each in (path, wal, shm, directory) if each.exists()],
        "wal_backlog_bytes": _backlog(shm),
        "readers": readers(path),
    }


def _file(path: Path) -> FileFacts:
    found = path.stat()
    return FileFacts(
        path=str(path),
        owner=found.st_uid,
        mode=found.st_mode & 0o7777,
        is_usable=os.access(path, os.R_OK | os.W_OK),
    )


def _backlog(shm: Path) -> int | None:
    """Return how many bytes of the WAL are not in the database yet.

    Another process reads the file: to open and close it here would let go of this process's locks on it.

    Source: https://sqlite.org/walformat.html, the WAL-index header: page size at byte 14, last frame at 16, frames
    copied at 96; numbers in the machine's own order.
    """
    if not shm.exists():
        return 0
    try:
        ran = subprocess.run(["head", "-c", "100", str(shm)], capture_output=True, timeout=_TIMEOUT, check=True)
        page, frames, copied = (
            int(struct.unpack_from(form, ran.stdout, at)[0]) for form, at in (("=H", 14), ("=I", 16), ("=I", 96))
        )
    except (OSError, subprocess.SubprocessError, struct.error):
        return None
    return max(0, frames - copied) * ((65536 if page == 1 else page) + 24)


def _lock(connection: sqlite3.Connection, path: Path) -> dict[str, object]:
    """Return who keeps all others from writing: the same process twice, with nothing committed in between."""

    def see() -> tuple[list[int], object]:
        pids = writers(path)
        return pids, connection.execute("PRAGMA data_version").fetchone()

    seen = pids, _ = see()
    if not pids:
        return {}
    time.sleep(_PAUSE)
    return {"locked_by": pids[0], "is_locker_stopped": _is_stopped(pids[0])} if see() == seen else {}


def _damage(connection: sqlite3.Connection) -> list[str]:
    """Return what SQLite finds wrong when it reads the whole file."""
    try:
        said = [str(line) for (line,) in connection.execute(f"PRAGMA quick_check({_MOST_DAMAGE})")]
    except sqlite3.DatabaseError as error:
        if not is_corrupt(error):
            raise
        return [str(error)]  # too damaged even for the check
    return [] if said == ["ok"] else said


def _content(connection: sqlite3.Connection, directory: Path) -> dict[str, object]:
    tables = {name for (name,) in connection.execute(_TABLES)}
    found: dict[str, object] = {"other_tables": sorted(name for name in tables if not name.startswith("dibs_"))}
    if "dibs_meta" not in tables:
        return found
    found["schema"] = version = read_version(connection)
    if version == SCHEMA_VERSION:
        (found["strange_rows"],) = connection.execute(_STRANGE).fetchone()
        workers = [Worker(*row) for row in connection.execute(counts.WORKERS).fetchall()]
        found["workers"] = [_lodger(connection, directory, worker) for worker in workers]
    return found


def _lodger(connection: sqlite3.Connection, directory: Path, worker: Worker) -> WorkerRow:
    (held,) = connection.execute(HELD, receipts_of(worker.id)).fetchone()
    with examine(directory, worker) as standing:
        is_alive = standing is Liveness.ALIVE
    return WorkerRow(
        id=worker.id,
        host=worker.host,
        pid=worker.pid,
        lock=str(lock_path(directory, worker.id)),
        held=held,
        is_unproven=standing is Liveness.UNKNOWN,
        is_stopped=is_alive and worker.host == socket.gethostname() and _is_stopped(worker.pid),
    )


def _is_stopped(pid: int) -> bool:
    """Tell whether a process of this machine stands still. Source: proc(5), the third field of /proc/pid/stat."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return state.rpartition(") ")[2][:1] in {"T", "t"}
