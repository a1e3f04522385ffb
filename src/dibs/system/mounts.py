"""Where a directory is stored: its file system, and the cloud service that synchronises it."""

import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path

lazy import psutil

if sys.platform == "win32":
    from dibs.system.windows.mounts import find_remote_filesystem

#: Source: proc(5). Field 5 is the mount point, with octal escapes. The type follows a lone dash.
_MOUNTS = Path("/proc/self/mountinfo")
_ICLOUD = "iCloud Drive"


def is_mount_point(path: Path) -> bool:
    """Tell whether a file or directory is known to be a mount point. The path must be resolved."""
    escaped = re.sub(r"[ \t\n\\]", lambda match: f"\\{ord(match[0]):03o}", str(path))
    return any(line.split(" ", 5)[4] == escaped for line in _read_mounts().splitlines())


def find_filesystem(directory: Path) -> str:
    """Return the type of the file system that holds `directory`, or "" if it is unknown."""
    if sys.platform == "win32":
        return find_remote_filesystem(directory)
    elif sys.platform == "darwin":  # noqa: RET505
        return _type_at(directory, ((each.mountpoint, each.fstype) for each in psutil.disk_partitions(all=True)))
    else:
        return filesystem_of(directory, _read_mounts())


def filesystem_of(directory: Path, mountinfo: str) -> str:
    """Do as `find_filesystem` with this mount table of Linux."""
    mounts = []
    for line in mountinfo.splitlines():
        fields, _, tail = line.partition(" - ")
        point = re.sub(r"\\(\d{3})", lambda match: chr(int(match[1], 8)), fields.split(" ")[4])
        mounts.append((point, tail.split(" ")[0]))
    return _type_at(directory, mounts)


def _type_at(directory: Path, mounts: Iterable[tuple[str, str]]) -> str:
    """Return the type of the longest mount point above `directory`. A later one hides an equal earlier one."""
    best, found = -1, ""
    for point, kind in mounts:
        mount = Path(point)
        if len(mount.parts) >= best and directory.is_relative_to(mount):
            best, found = len(mount.parts), kind
    return found


def _read_mounts() -> str:
    return _MOUNTS.read_text(errors="replace") if sys.platform == "linux" and _MOUNTS.exists() else ""


def find_sync_service(directory: Path) -> str:
    """Return the name of the service that is known to synchronise a directory, or "". The path must be resolved."""
    if sys.platform == "linux":
        return ""
    else:  # noqa: RET505 -- mypy skips only a branch
        for root, service in _roots(Path(os.path.realpath(os.path.expanduser("~")))):  # noqa: PTH111 -- never raises
            if directory.is_relative_to(os.path.realpath(root)):
                return service
        # Not `.dropbox`, which is also the name of its settings in the home directory.
        has_cache = (os.path.isdir(each / ".dropbox.cache") for each in (directory, *directory.parents))  # noqa: PTH112
        return "Dropbox" if any(has_cache) else ""


def _roots(home: Path) -> list[tuple[Path, str]]:
    """Return the folders that may be synchronised, each with its service. They need not exist."""
    if sys.platform == "win32":
        named = filter(None, map(os.environ.get, ("OneDrive", "OneDriveConsumer", "OneDriveCommercial")))
        return [(home / "iCloudDrive", _ICLOUD), *((Path(each), "OneDrive") for each in named)]
    else:  # noqa: RET505 -- mypy skips only a branch
        icloud = home / "Library/Mobile Documents"
        # These two are links to the folders in the home directory while those are synchronised.
        linked = [icloud / "com~apple~CloudDocs" / name for name in ("Desktop", "Documents")]
        return [(home / "Library/CloudStorage", "a cloud service"), *((each, _ICLOUD) for each in (icloud, *linked))]
