"""Finds the processes that use a SQLite database. Not every system reports them, so the answer is only a hint."""

from pathlib import Path

from dibs.system.locks import lock_holders

#: The bytes of the -shm file that the writer and the readers lock. Source: https://sqlite.org/walformat.html
_WRITER, _READERS = range(120, 121), range(123, 128)


def writers(path: Path) -> list[int]:
    """Return the pids that now hold the write lock of the database at `path`, which is in WAL mode."""
    return lock_holders(_shm_of(path), "WRITE", _WRITER)


def readers(path: Path) -> list[int]:
    """Return the pids that are now reading the database at `path`, which is in WAL mode."""
    return sorted(set(lock_holders(_shm_of(path), "READ", _READERS)))


def _shm_of(path: Path) -> Path:
    return path.with_name(path.name + "-shm")
