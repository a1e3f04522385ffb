"""Checks that a database can be opened or created at a path, before SQLite tries."""

from __future__ import annotations

import os
import sqlite3
from contextlib import suppress
from pathlib import Path

from dibs.brokers.sqlite.storage.errors import translated
from dibs.brokers.sqlite.storage.permissions import make_file
from dibs.errors import StoreUnusable
from dibs.text.commands import url_setting

#: STRICT tables need this version. RETURNING needs 3.35.
_OLDEST_SQLITE = (3, 37, 0)


def check_reachable(path: Path) -> None:
    """Raise `OSError` if `path` cannot be examined. From Python 3.14 on, `Path.exists` hides that."""
    with suppress(FileNotFoundError, NotADirectoryError):
        path.stat()


def check_place(path: Path, *, may_create: bool) -> None:
    """Raise if `path` cannot hold a database. If the file is missing and `may_create` is set, create it empty.

    Raises:
        StoreUnusable: says what is wrong with the path.
    """
    if sqlite3.sqlite_version_info < _OLDEST_SQLITE:
        raise StoreUnusable(
            f"This Python has SQLite {sqlite3.sqlite_version}; dibs needs 3.37 or newer. Use a newer Python build."
        )
    check_reachable(path)
    if path.is_dir():
        raise StoreUnusable(
            f"{path} is a directory. Name a file in {url_setting()}, such as sqlite:///{path}/dibs.db."
        )
    if not path.parent.is_dir():
        raise StoreUnusable(f"The directory {path.parent} does not exist. Create it, or correct {url_setting()}.")
    if path.exists():
        return
    if not may_create:
        raise StoreUnusable(
            f"There is no database {path}. Start a worker to create it, or set {url_setting()} to an existing file."
        )
    with translated(path):
        make_file(Path(os.path.realpath(path)))
