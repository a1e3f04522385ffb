"""Files on Linux and macOS. See `dibs.system.files`."""

import errno
import fcntl
import os
import sys
from contextlib import suppress
from pathlib import Path

assert sys.platform != "win32"

read_at, write_at = os.pread, os.pwrite

if sys.platform == "darwin":

    def sync(descriptor: int, /) -> None:
        """Also empty the drive's cache, which `fsync` does not do on macOS."""
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in {errno.ENOTSUP, errno.ENOTTY, errno.EINVAL}:
                raise
            os.fsync(descriptor)  # this file system can do no more

else:
    sync = os.fdatasync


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
