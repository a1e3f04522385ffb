"""Recognises the folders that a cloud service synchronises, on macOS and Windows."""

from __future__ import annotations

import os
import sys
from pathlib import Path

_ICLOUD = "iCloud Drive"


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
