"""Creates the database and the files beside it, so that only their owner can use them.

If root creates a database, the owner of its directory gets it. If root creates a file beside it, as with one
`sudo dibs result --wait`, the owner of the database gets that. Otherwise that user's programs could not open them.
Links are not followed there, because a link could make root give away any file.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path

from dibs.system.files import BINARY, create_private, give_away, give_away_directory
from dibs.system.identity import user_id
from dibs.text.commands import shell


def make_file(path: Path) -> None:
    """Create an empty file, unless another process was first."""
    with suppress(FileExistsError):
        # SQLite gives the -wal and -shm files the database's own mode and owner.
        descriptor = create_private(path)
        try:
            give_away(descriptor, path.parent)
        finally:
            os.close(descriptor)


def explain_owner(database: Path) -> str | None:
    """Return the cause and the way out if another user's file keeps this process from the database."""
    user = user_id()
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
    """Create a database's run directory if it is missing."""
    with suppress(FileExistsError):
        path.mkdir(mode=0o700)
        give_away_directory(path, database)


def open_file(path: Path, *, flags: int = 0) -> int:
    """Open a file in the run directory for reading and writing. Create it if it is missing."""
    flags |= os.O_RDWR | BINARY
    with suppress(FileNotFoundError):
        return os.open(path, flags)
    try:
        descriptor = create_private(path)
    except FileExistsError:  # another process was first
        return os.open(path, flags)
    give_away(descriptor, path.parent)
    return descriptor
