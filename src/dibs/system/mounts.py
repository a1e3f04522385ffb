"""Facts from the mount table.

Source: proc(5), /proc/pid/mountinfo. Field 5 is the mount point, with octal escapes. The type follows a lone dash.
"""

from __future__ import annotations

import re
from pathlib import Path

_MOUNTS = Path("/proc/self/mountinfo")


def is_mount_point(path: Path) -> bool:
    """Tell whether a file or directory is known to be a mount point. The path must be resolved."""
    escaped = re.sub(r"[ \t\n\\]", lambda match: f"\\{ord(match[0]):03o}", str(path))
    return any(line.split(" ", 5)[4] == escaped for line in _read_mounts().splitlines())


def find_filesystem(directory: Path) -> str:
    """Return the type of the file system that holds `directory`, or "" if it is unknown."""
    return filesystem_of(directory, _read_mounts())


def filesystem_of(directory: Path, mountinfo: str) -> str:
    """Do as `find_filesystem` with this mount table.

    The longest mount point counts. Of two equal ones, the later one hides the earlier.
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
