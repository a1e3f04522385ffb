"""Refuse places where SQLite's WAL mode corrupts a database though every lock seems to work.

The WAL index is shared memory: processes on two machines, or on two sides of a shared folder, each see their own.
So do two containers that have the file in common but not its directory.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

from dibs.errors import StoreUnusable
from dibs.system.files import disk_space

_MOUNTS = Path("/proc/self/mountinfo")
#: Types, or beginnings of types, that another kernel may write to as well.
_SHARED = (
    "nfs",
    "cifs",
    "smb",
    "9p",
    "fuse",
    "virtiofs",
    "afs",
    "ceph",
    "gluster",
    "lustre",
    "ocfs2",
    "gfs2",
    "vboxsf",
    "vmhgfs",
    "prl_fs",
    "gpfs",
    "beegfs",
    "fhgfs",
    "wekafs",
    "panfs",
    "pvfs2",
    "orangefs",
    "acfs",
    "fakeowner",
    "drvfs",
)
#: The way out for the types that show a folder of the host to a container or to WSL.
_HOST_FOLDERS = {
    "fakeowner": "This is a folder that Docker Desktop shares with its host. Keep the file in a named volume",
    "drvfs": "This is a Windows drive in WSL. Keep the file in the Linux file system, such as your home directory",
}
_ANY_FOLDER = "Keep the file on a local disk (in Docker a named volume, in WSL your home directory)"
#: Served by a program of this machine for its own disks.
_LOCAL_FUSE = {"fuseblk", "fusectl", "fuse.fuse-overlayfs"}


def check_filesystem(path: Path) -> None:
    """Raise if the database at `path` lies on a network or shared-folder file system, or is mounted by itself.

    Raises:
        StoreUnusable: says which it is, and what to do.
    """
    check_mount(path)
    kind = find_filesystem(path.parent)
    if is_shared(kind):
        raise StoreUnusable(
            f"{path.parent} is on a {kind} file system, where SQLite can corrupt a database that several processes "
            f"write. {_HOST_FOLDERS.get(kind, _ANY_FOLDER)}, use RabbitMQ (amqp://…) for several machines, or add "
            "?unsafe_fs=1 if only one kernel ever sees it."
        )


def check_mount(path: Path) -> None:
    """Raise if the file at `path` is a mount point: what SQLite keeps beside it would be in another place.

    Raises:
        StoreUnusable: says what to do.
    """
    # Written there as proc(5) says of /proc/pid/mountinfo, field 5.
    escaped = re.sub(r"[ \t\n\\]", lambda match: f"\\{ord(match[0]):03o}", str(path))
    if any(line.split(" ", 5)[4] == escaped for line in _read_mounts().splitlines()):
        raise StoreUnusable(
            f"{path} is mounted by itself. Its -wal file, which holds the newest jobs, is lost with this "
            "container, and a second container corrupts the database. Mount its directory instead, or add "
            "?unsafe_fs=1 if neither can happen."
        )


def explain_read_only(path: Path) -> str | None:
    """Return the cause and the way out if the volume of `path` is read-only."""
    with suppress(OSError):
        if disk_space(path.parent).is_read_only:
            return (
                f"The volume of {path} is mounted read-only: nothing was stored. Mount it for writing. In a "
                "container, add a writable volume; under systemd, set ReadWritePaths. A disk error can also cause "
                "this, so check the system log."
            )
    return None


def explain_inodes(path: Path) -> str | None:
    """Return the cause and the way out if the volume of `path` cannot take another file."""
    with suppress(OSError):
        if disk_space(path.parent).is_out_of_inodes:
            return f"The disk of {path} has no free inodes: nothing was stored. Delete some other files (see df -i)."
    return None


def is_shared(kind: str) -> bool:
    """Tell whether other kernels may write to a file system of this type as well."""
    return kind.startswith(_SHARED) and kind not in _LOCAL_FUSE


def find_filesystem(directory: Path) -> str:
    """Return the type of the file system that holds `directory`, or "" where it can't be told."""
    return filesystem_of(directory, _read_mounts())


def filesystem_of(directory: Path, mountinfo: str) -> str:
    """Return the type of the file system that holds `directory`, or "" where it can't be told.

    Source: proc(5), /proc/pid/mountinfo: the mount point is field 5, the type follows a lone dash. The longest
    mount point counts, and of two the later one, which covers the earlier.
    """
    best, kind = -1, ""
    for line in mountinfo.splitlines():
        fields, _, tail = line.partition(" - ")
        mount = Path(re.sub(r"\\(\d{3})", lambda match: chr(int(match[1], 8)), fields.split(" ")[4]))
        if len(mount.parts) >= best and directory.is_relative_to(mount):
            best, kind = len(mount.parts), tail.split(" ")[0]
    return kind


def _read_mounts() -> str:
    return _MOUNTS.read_text(errors="replace") if _MOUNTS.exists() else ""
