"""Translates the errors of SQLite and the operating system into dibs' errors."""

import errno
import os
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from dibs.brokers.faults import BadWrite, OutOfSpace
from dibs.brokers.sqlite.storage.filesystem import explain_inodes, explain_read_only
from dibs.brokers.sqlite.storage.permissions import explain_owner
from dibs.errors import BrokerBusy, BrokerError, StoreGone, StoreUnusable
from dibs.process.interruptions import release_frames
from dibs.text.commands import command, url_setting

#: The advice if it is unknown who has a lock.
UNKNOWN_HOLDER = (
    "If this program has an open transaction or an unfinished query on the file, fetch all rows and commit first, or "
    "store the job in that transaction with app.enqueue_in(). Otherwise try again later."
)
#: What happened and what to do, by SQLite's primary result code. The path is filled in.
_TEXTS = {
    sqlite3.SQLITE_NOTADB: (
        "{path} is not an SQLite database. Name another file in {setting}, or move this one away."
    ),
    sqlite3.SQLITE_CORRUPT: (
        "{path} is damaged ({error}). Stop all workers and producers, and copy the file with its -wal "
        "and -shm. Then move all three away and restore a backup, or get the command that recovers the "
        "readable jobs from: {doctor}"
    ),
    sqlite3.SQLITE_READONLY: (
        "{path} can't be written ({error}). dibs needs write access to the file, to the files beside it that begin "
        "with the same name, and to their directory."
    ),
    sqlite3.SQLITE_PERM: "{path} can't be opened ({error}). Give this user read and write access to it.",
    sqlite3.SQLITE_CANTOPEN: (
        "{path} can't be opened ({error}). It, the files beside it that begin with the same name and their "
        "directory must exist and be writable for this user."
    ),
    sqlite3.SQLITE_IOERR: (
        "The disk of {path} reports an error ({error}, {name}): {effect}. Check the free "
        "space, quotas, limits and the system log, and whether the -wal file was removed."
    ),
    sqlite3.SQLITE_TOOBIG: "SQLite refuses a value for {path} as too large ({error}).",
    sqlite3.SQLITE_CONSTRAINT: "A constraint or a trigger in {path} refuses a write ({error}, {name}).",
}

#: The codes that the values of a write can cause.
_BAD_VALUE = {sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_CONSTRAINT}

#: The codes that a missing permission can cause.
_DENIED = {sqlite3.SQLITE_READONLY, sqlite3.SQLITE_PERM, sqlite3.SQLITE_CANTOPEN}

#: Faults after a commit's last write. The commit may or may not be visible after a crash.
_BEHIND_THE_COMMIT = {sqlite3.SQLITE_IOERR_FSYNC, sqlite3.SQLITE_IOERR_SHMMAP, sqlite3.SQLITE_IOERR_SHMSIZE}


class Busy(Exception):
    """The wait for the write lock timed out. It leaves this package as `BrokerBusy`."""


class DiskFull(OutOfSpace):
    """The write did not fit on the disk. A smaller one may."""


@contextmanager
def translated(path: Path) -> Iterator[None]:
    """Translate the driver's errors inside the block into those of `dibs.errors`."""
    try:
        yield
    except (sqlite3.Error, OSError) as error:
        release_frames(error)  # a cursor with unread rows keeps its snapshot, on which SQLite refuses all writes
        raise translate(error, path) from error


def full(path: Path) -> DiskFull:
    """Return the error for a write that does not fit."""
    return DiskFull(
        f"The disk of {path} is full: nothing was stored. Free some space and retry; no job is lost. If jobs have "
        f"filled it, let workers finish them, or delete some with {command('purge')} or {command('dead drop')}."
    )


def replaced(path: Path) -> StoreGone:
    """Return the error for a file that was removed or replaced."""
    return StoreGone(
        f"{path} was removed or replaced while it was open: nothing was stored. Producers open the new "
        "file on their next call; restart the workers."
    )


def torn(path: Path, changed: str) -> StoreGone:
    """Return the error for a -wal or -shm file that was removed or replaced."""
    return StoreGone(
        f"{changed} was removed or replaced while {path} was open: nothing was stored. Restart this program and "
        "every other one that had the database open. If nobody removed the file, SQLite did, because this program "
        "lost its locks: that happens when it reads the database's files itself, as for a copy or an archive. Make "
        "backups in another process."
    )


def is_busy(error: sqlite3.Error | OSError) -> bool:
    """Tell whether another connection has the write lock."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY


def is_corrupt(error: sqlite3.Error) -> bool:
    """Tell whether SQLite says that the file is damaged."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_CORRUPT


def is_uncertain(error: BrokerError) -> bool:
    """Tell whether a commit that failed with this error may still be stored."""
    return getattr(error.__cause__, "sqlite_errorcode", 0) in _BEHIND_THE_COMMIT


def translate(error: sqlite3.Error | OSError, path: Path) -> BrokerError:
    """Return the error that says what happened to `path` and what to do."""
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    number = getattr(error, "errno", None)
    if (number == errno.EROFS or code in _DENIED) and (cause := explain_read_only(path)):
        return StoreUnusable(cause)
    if (isinstance(error, PermissionError) or code in _DENIED) and (cause := explain_owner(path)):
        return StoreUnusable(f"Permission denied: {cause}")
    if (number == errno.ENOSPC or code == sqlite3.SQLITE_CANTOPEN) and (cause := explain_inodes(path)):
        return DiskFull(cause)
    if code == sqlite3.SQLITE_FULL or number in {errno.ENOSPC, errno.EDQUOT}:
        return full(path)
    if cause_of_system := error if isinstance(error, OSError) else _find_descriptor_error(code):
        return StoreUnusable(_system_text(cause_of_system, path))
    name = getattr(error, "sqlite_errorname", "no code")
    if code in {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED}:
        return BrokerBusy(f"{path} is locked ({error}): nothing was stored. {UNKNOWN_HOLDER}")
    if text := _TEXTS.get(code):
        # Only if needed: building a command imports a module, which fails if no file can be opened.
        doctor = command("doctor", deep=True) if code == sqlite3.SQLITE_CORRUPT else ""
        is_in_doubt = getattr(error, "sqlite_errorcode", 0) in _BEHIND_THE_COMMIT
        effect = "the write may or may not be stored" if is_in_doubt else "nothing was stored"
        text = text.format(setting=url_setting(), doctor=doctor, path=path, error=error, name=name, effect=effect)
        return BadWrite(text) if code in _BAD_VALUE else StoreUnusable(text)
    return StoreUnusable(f"{path} could not be used: {error} ({name}). It may have been changed by another program.")


def _find_descriptor_error(code: int) -> OSError | None:
    """Return the error if this process cannot open five more files. SQLite does not give that reason."""
    try:
        with ExitStack() as stack:
            for _ in range(5 if code == sqlite3.SQLITE_CANTOPEN else 0):
                stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
    except OSError as error:
        return error if error.errno == errno.EMFILE else None
    return None


def _system_text(error: OSError, path: Path) -> str:
    if error.errno == errno.EMFILE:
        return f"{path} can't be opened: {error.strerror}. Close some, or raise `ulimit -n`."
    if error.filename and str(error.filename) != str(path):
        return f"{error.filename}: {error.strerror}. dibs needs it to use {path}."
    if isinstance(error, PermissionError):
        return f"{path}: {error.strerror}. This user must be able to enter and write to the directory {path.parent}."
    return f"{path}: {error.strerror}. Check its disk, or name another file in {url_setting()}."
