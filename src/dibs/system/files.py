"""Files that only their owner can read, durable writes, and disk space.

`sync` returns when the data of a file from `open_for_sync` is on the disk. `read_at` and `write_at` keep the
descriptor's position. `give_away` and `give_away_directory` keep root from owning what it creates.
"""

import os
import sys
from pathlib import Path
from typing import NamedTuple
lazy import shutil

if sys.platform == "win32":
    from dibs.system.windows.files import give_away, give_away_directory, open_for_sync, read_at, sync, write_at
else:
    from dibs.system.posix.files import give_away, give_away_directory, open_for_sync, read_at, sync, write_at

__all__ = [
    "BINARY",
    "HAS_MODES",
    "HAS_WEAK_FSYNC",
    "NO_FOLLOW",
    "DiskSpace",
    "allocate",
    "create_private",
    "disk_space",
    "file_uri",
    "give_away",
    "give_away_directory",
    "open_for_sync",
    "read_at",
    "sync",
    "write_at",
]

#: A flag for `os.open`: fail if the path is a symbolic link. It does nothing on Windows.
NO_FOLLOW: int = getattr(os, "O_NOFOLLOW", 0)
#: A flag for `os.open`: do not translate line ends, as Windows would.
BINARY: int = getattr(os, "O_BINARY", 0)
#: Whether a file's mode and owner decide who can use it. On Windows, the access list of its directory does.
HAS_MODES = sys.platform != "win32"
#: Whether `fsync` leaves data in the drive's cache. `sync` never does.
HAS_WEAK_FSYNC = sys.platform == "darwin"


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
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | BINARY, 0o600)


def allocate(descriptor: int, size: int) -> None:
    """Reserve disk space for the first `size` bytes of a file that has no holes."""
    if sys.platform == "linux":
        os.posix_fallocate(descriptor, 0, size)
    else:
        while (end := os.fstat(descriptor).st_size) < size:
            write_at(descriptor, bytes(min(size - end, 1 << 20)), end)


def disk_space(path: Path) -> DiskSpace:
    """Measure the file system that holds `path`."""
    if sys.platform == "win32":
        usage = shutil.disk_usage(path)
        return DiskSpace(usage.total, usage.free, is_read_only=False, is_out_of_inodes=False)
    else:  # noqa: RET505
        disk = os.statvfs(path)
        return DiskSpace(
            total_bytes=disk.f_blocks * disk.f_frsize,
            free_bytes=disk.f_bavail * disk.f_frsize,
            is_read_only=bool(disk.f_flag & os.ST_RDONLY),
            is_out_of_inodes=bool(disk.f_files) and not disk.f_favail,  # Btrfs has no limit, and reports 0 twice
        )


def file_uri(path: Path) -> str:
    """Return the URI of an absolute path with an empty authority, which SQLite needs even for a network path."""
    if sys.platform == "win32":
        uri = path.as_uri()
        return uri if uri.startswith("file:///") else uri.replace("file://", "file:////", 1)
    else:  # noqa: RET505 -- `as_uri` would import `urllib.request`, and with it `ssl` and `email`
        return "file://" + str(path).replace("%", "%25").replace("?", "%3F").replace("#", "%23")
