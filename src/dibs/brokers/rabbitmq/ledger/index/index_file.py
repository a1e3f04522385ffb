"""The index file's path, and the file lock that allows one writing process at a time."""

import contextlib
import errno
import hashlib
import os
import re
import sqlite3
from pathlib import Path

from dibs.model.url import Address
from dibs.system.files import file_uri
from dibs.system.locks import try_lock
from dibs.text.escaping import trimmed

#: The format of an index. Each has its own default path, so that two versions of dibs do not rebuild it in turns.
VERSION = 12
#: Seconds to wait for another writer.
_BUSY = 2.0
_TABLES = "SELECT name FROM sqlite_master WHERE type = 'table'"


def path_of(address: Address, stream: str) -> Path:
    """Return the index path from the URL, or a path in the user's cache directory."""
    chosen = address.options.get("index")
    if chosen:
        return Path(chosen).expanduser().absolute()
    caches = trimmed(os.environ.get("XDG_CACHE_HOME", ""))
    root = Path(caches) if os.path.isabs(caches) else Path.home() / ".cache"  # noqa: PTH117 -- of a text, perhaps ""
    where = identity_of(address, stream)
    digest = hashlib.blake2b(where.encode(), digest_size=6).hexdigest()
    readable = re.sub(r"[^\w.-]+", "-", f"{address.hosts[0][0]}-{address.path or ''}-{stream}").strip("-")[:80]
    return root / "dibs" / f"{readable}-{digest}-v{VERSION}.db"


def identity_of(address: Address, stream: str) -> str:
    """Return a text that identifies a stream. It contains no credentials."""
    hosts = ",".join(f"{host}:{port or ''}" for host, port in address.hosts)
    return f"{hosts}/{address.path or '/'} {stream}"


def refuse_other(path: Path) -> None:
    """Raise FileExistsError if the path holds another database. A typo in the URL must not delete it."""
    with contextlib.suppress(sqlite3.Error):  # no database, or a damaged one
        with contextlib.closing(sqlite3.connect(f"{file_uri(path)}?mode=ro", uri=True)) as connection:
            names = {name for (name,) in connection.execute(_TABLES)}
        if names and "dibs_index" not in names:
            raise FileExistsError(errno.EEXIST, "the file is another database", str(path))


def connect(path: Path) -> sqlite3.Connection:
    """Open an index to write it."""
    connection = sqlite3.connect(path, timeout=_BUSY, isolation_level=None, check_same_thread=False)
    connection.execute("PRAGMA synchronous = OFF")  # it is a cache, and is rebuilt if damaged
    connection.execute("PRAGMA cache_size = -8192")  # ten times as much costs a dashboard 80 MB, and saves 3 % of CPU
    connection.execute("PRAGMA wal_autocheckpoint = 4000")
    return connection


def remove(path: Path) -> None:
    """Remove an index, if there is one."""
    for ending in ("", "-wal", "-shm"):
        Path(f"{path}{ending}").unlink(missing_ok=True)


class IndexLock:
    """The lock for writing an index. The system releases it when the process ends."""

    def __init__(self, path: Path) -> None:
        self._path = Path(f"{path}.lock")
        self._descriptor: int | None = None

    def is_held(self) -> bool:
        """Tell whether this process holds the lock. Another one may have taken it over."""
        if self._descriptor is None:
            return False
        with contextlib.suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self._descriptor), self._path.stat())
        return False

    def take(self) -> bool:
        """Acquire the lock if it is free. Raises OSError if the lock file cannot be created."""
        if self.is_held():
            return True
        self.release()
        self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        descriptor = os.open(self._path, os.O_CREAT | os.O_RDWR, 0o600)
        if not try_lock(descriptor):
            os.close(descriptor)
            return False
        self._descriptor = descriptor
        if not self.is_held():  # it was taken from its last holder just now
            self.release()
            return False
        return True

    def usurp(self) -> bool:
        """Take the lock from a stalled holder."""
        self._path.unlink(missing_ok=True)
        return self.take()

    def release(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
