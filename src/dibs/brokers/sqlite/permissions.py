"""Making the database and what stands beside it, for its owner alone.

If root creates a database, the owner of its directory gets it. If root creates a file beside it, as with one
`sudo dibs result --wait`, the owner of the database gets that. Otherwise that user's programs could not open them.
Links are not followed there, because their maker could have root give away any file.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

from dibs.text.commands import shell

_FLAGS = os.O_RDWR | os.O_CLOEXEC


def make_database(path: Path) -> None:
    """Create an empty database file, unless another process was first."""
    with suppress(FileExistsError):
        # SQLite gives the -wal and -shm files the database's own mode and owner.
        descriptor = os.open(path, _FLAGS | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            _give_away(descriptor, path.parent)
        finally:
            os.close(descriptor)


def explain_owner(database: Path) -> str | None:
    """Return the cause and the way out if another user's file keeps this process from the database."""
    user = os.geteuid()
    for path in (Path(f"{database}{suffix}") for suffix in ("", "-wal", "-shm", "-run")):
        with suppress(OSError):
            found = path.stat()
            owner = found.st_uid
            if owner != user and found.st_mode & stat.S_IWUSR and not os.access(path, os.R_OK | os.W_OK):
                name = f"user {owner}" if owner else "root"
                other = f"Run all programs as user {owner}, or give" if owner else "Give"
                is_closed = not os.access(database.parent, os.W_OK)
                also = f"It also needs write access to the directory {database.parent}. " if is_closed else ""
                return (
                    f"{path} belongs to {name}, and this program runs as user {user}. {also}"
                    f"{other} the files to this user: sudo chown -R {user} {shell(str(database))}*"
                )
    return None


def make_directory(path: Path, database: Path) -> None:
    """Make the directory that belongs to a database, where there is none yet."""
    with suppress(FileExistsError):
        path.mkdir(mode=0o700)
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            _give_away(descriptor, database)
        finally:
            os.close(descriptor)


def open_file(path: Path, *, flags: int = 0) -> int:
    """Open a file of that directory, made empty where there is none yet."""
    with suppress(FileNotFoundError):
        return os.open(path, _FLAGS | flags)
    try:
        descriptor = os.open(path, _FLAGS | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:  # another process was first
        return os.open(path, _FLAGS | flags)
    _give_away(descriptor, path.parent)
    return descriptor


def open_fifo(path: Path) -> int:
    """Open a FIFO of that directory for reading and writing, made where there is none yet."""
    flags = _FLAGS | os.O_NONBLOCK
    try:
        os.mkfifo(path, 0o600)
    except FileExistsError:
        return os.open(path, flags)
    descriptor = os.open(path, flags | os.O_NOFOLLOW)
    if stat.S_ISFIFO(os.fstat(descriptor).st_mode):
        _give_away(descriptor, path.parent)
    return descriptor


def _give_away(descriptor: int, like: Path) -> None:
    """Give what root has made to the owner of `like`."""
    if os.geteuid() == 0:
        owner = like.stat()
        with suppress(PermissionError):  # a root that may not, as in some containers
            os.fchown(descriptor, owner.st_uid, owner.st_gid)
