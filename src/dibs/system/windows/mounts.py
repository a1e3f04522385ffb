"""Recognises the drives of other machines on Windows. See `dibs.system.mounts`."""

import sys
from ctypes.wintypes import LPCWSTR, UINT
from pathlib import Path

assert sys.platform == "win32"

from dibs.system.windows import declare  # noqa: E402

_DRIVE_REMOTE = 4
_drive_type = declare("GetDriveTypeW", UINT, LPCWSTR)


def find_remote_filesystem(directory: Path) -> str:
    """Return "9p" for a folder in WSL, "smb" for any other network path or drive, and "" for a local drive."""
    drive = directory.drive.lower().replace("\\\\?\\unc\\", "\\\\").removeprefix("\\\\?\\")
    if drive.startswith(("\\\\wsl.localhost\\", "\\\\wsl$\\")):
        return "9p"
    return "smb" if drive.startswith("\\\\") or _drive_type(f"{drive}\\") == _DRIVE_REMOTE else ""
