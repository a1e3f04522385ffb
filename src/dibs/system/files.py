"""Files that only their owner can read, durable writes, and disk space."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

#: A flag for `os.open`: fail if the path is a symbolic link.
NO_FOLLOW = os.O_NOFOLLOW

#: Return when a file's data is on the disk. SQLite makes the same choice: macOS has no fdatasync.
sync = getattr(os, "fdatasync", os.fsync)
#: Read and write at an offset, without moving the descriptor's position.
read_at, write_at = os.pread, os.pwrite


class DiskSpace(NamedTuple):
    """The room for writes on a file system."""

    #: 0 if it has no limit, like ramfs.
    total_bytes: int
    #: Without the blocks that are reserved for root.
    free_bytes: int
    is_read_only: bool
    is_out_of_inodes: bool


def create_private(path: Path) -> int:
    """Create a file that only its owner can use, and open it for reading and writing.

    Raises:
        FileExistsError: the path exists, even as a link to nothing.
    """
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)


def open_for_sync(path: Path | str) -> int:
    """Open an existing file with the least access that `sync` needs."""
    return os.open(path, os.O_RDONLY)


def give_away(descriptor: int, like: Path) -> None:
    """Give an open file to the owner of `like`, if this process runs as root."""
    if os.geteuid() == 0:
        owner = like.stat()
        with suppress(PermissionError):  # in some containers, root lacks this capability
            os.fchown(descriptor, owner.st_uid, owner.st_gid)


def give_away_directory(path: Path, like: Path) -> None:
    """Do as `give_away` for a directory. Raises `OSError` if the path is a link."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        give_away(descriptor, like)
    finally:
        os.close(descriptor)


def allocate(descriptor: int, size: int) -> None:
    """Reserve disk space for the first `size` bytes of a file. Does nothing on a system that cannot."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, size)


def disk_space(path: Path) -> DiskSpace:
    """Measure the file system that holds `path`."""
    disk = os.statvfs(path)
    return DiskSpace(
        total_bytes=disk.f_blocks * disk.f_frsize,
        free_bytes=disk.f_bavail * disk.f_frsize,
        is_read_only=bool(disk.f_flag & os.ST_RDONLY),
        is_out_of_inodes=bool(disk.f_files) and not disk.f_favail,  # Btrfs has no limit, and reports 0 for both
    )
