"""Refuses locations where SQLite's WAL mode corrupts a database although every lock seems to work.

The WAL index is shared memory. Processes on two machines, or on two sides of a shared folder, each see their own.
So do two containers that share the file but not its directory.
"""

from contextlib import suppress
from pathlib import Path

from dibs.errors import StoreUnusable
from dibs.system.files import disk_space
from dibs.system.mounts import find_filesystem, find_sync_service, is_mount_point
from dibs.text.commands import url_setting

#: Prefixes of the types of file system that another kernel may also write to.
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
    "afpfs",
    "webdav",
    "macfuse",
    "osxfuse",
    "AppleVirtIOFS",
)
#: The advice for the types that share a host's folder with a container or with WSL.
_HOST_FOLDERS = {
    "fakeowner": "This is a folder that Docker Desktop shares with its host. Keep the file in a named volume",
    "drvfs": "This is a Windows drive in WSL. Keep the file in the Linux file system, such as your home directory",
}
_ANY_FOLDER = "Keep the file on a local disk (in Docker a named volume, in WSL your home directory)"
#: FUSE types that serve this machine's own disks.
_LOCAL_FUSE = {"fuseblk", "fusectl", "fuse.fuse-overlayfs"}


def check_filesystem(path: Path) -> None:
    """Raise if the database at `path` is in a network, shared or synchronised folder, or is mounted by itself.

    Raises:
        StoreUnusable: names the cause, and says what to do.
    """
    check_mount(path)
    check_synced(path)
    kind = find_filesystem(path.parent)
    if is_shared(kind):
        raise StoreUnusable(
            f"{path.parent} is on a {kind} file system, where SQLite can corrupt a database that several processes "
            f"write. {_HOST_FOLDERS.get(kind, _ANY_FOLDER)}, use PostgreSQL or RabbitMQ for several machines, or add "
            "?unsafe_fs=1 if only one kernel ever sees it."
        )


def check_mount(path: Path) -> None:
    """Raise if the file at `path` is a mount point, which leaves its -wal and -shm files on another mount.

    Raises:
        StoreUnusable: says what to do.
    """
    if is_mount_point(path):
        raise StoreUnusable(
            f"{path} is mounted by itself. Its -wal file, which holds the newest jobs, is lost with this "
            "container, and a second container corrupts the database. Mount its directory instead, or add "
            "?unsafe_fs=1 if neither can happen."
        )


def check_synced(path: Path) -> None:
    """Raise if a cloud service synchronises the folder of `path`, and so copies or replaces its files one by one.

    Raises:
        StoreUnusable: says what to do.
    """
    if service := find_sync_service(path.parent):
        raise StoreUnusable(
            f"{path.parent} is synchronised by {service}, which can corrupt a database that is in use. Name a file "
            f"outside that folder in {url_setting()}, or add ?unsafe_fs=1 if the folder is excluded from "
            "synchronisation."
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
    """Tell whether other kernels may also write to a file system of this type."""
    return kind.startswith(_SHARED) and kind not in _LOCAL_FUSE
