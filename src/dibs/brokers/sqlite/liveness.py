"""Tells from its lock file whether a worker is alive. `consumer/recovery.py` recovers the jobs of a dead one.

A worker has a row and a lock file. The file is locked before the row is visible. The kernel releases the lock when
the worker and all its executors have ended.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from enum import Enum
from pathlib import Path

from dibs.brokers.tables.states import RUNNING
from dibs.system.identity import boot_id
from dibs.system.locks import take_presence, unlock
from dibs.text.commands import shell
lazy from dibs.brokers.sql.workers import Worker

# Served by dibs_running: one worker's receipts are a range.
HELD = f"SELECT count(*) FROM dibs_jobs WHERE state = {RUNNING} AND receipt BETWEEN ? AND ?"  # noqa: S608


class Liveness(Enum):
    """What is known about a worker."""

    ALIVE = "alive"
    DEAD = "dead"
    #: Its lock file is missing, replaced or unreadable.
    UNKNOWN = "unknown"


@contextmanager
def examine(directory: Path, worker: Worker) -> Iterator[Liveness]:
    """Find out whether a worker is alive. If it is dead, its lock is held until the end of the block.

    If the lock file proves nothing, the boot id may: no worker survives a restart of the machine, and two machines
    cannot share a WAL.
    """
    is_earlier = bool(worker.boot) and bool(boot_id()) and worker.boot != boot_id()
    unproven = Liveness.DEAD if is_earlier else Liveness.UNKNOWN
    try:
        descriptor = take_presence(lock_path(directory, worker.id))
    except OSError:  # missing; another user's
        yield unproven
        return
    if descriptor is None:
        yield Liveness.ALIVE
        return
    try:
        # Only the inode counts, because a remounted volume may have another device number. A live worker has the
        # file open, so no other file can have its inode.
        is_same = worker.liveness.rpartition(":")[2] == str(os.fstat(descriptor).st_ino)
        yield Liveness.DEAD if is_same else unproven
    finally:
        unlock(descriptor)
        os.close(descriptor)


def declare_dead(path: Path, workers: Iterable[int]) -> str:
    """Return the command with which a user says that these workers of unknown liveness are dead."""
    ids = ", ".join(map(str, workers))
    return shell("sqlite3", str(path), f"UPDATE dibs_workers SET boot = 'over' WHERE id IN ({ids})")  # noqa: S608


def lock_path(directory: Path, worker: int) -> Path:
    """Return the path of a worker's lock file."""
    return directory / f"{worker}.lock"


def snapshot_path(directory: Path, worker: int) -> Path:
    """Return the path of a worker's status file."""
    return directory / f"{worker}.json"
