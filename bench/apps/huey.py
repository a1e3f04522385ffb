"""Huey on SQLite. An enqueue waits for the disk; like those of dibs, its workers do not."""

import os
import sqlite3
from typing import Any

from huey import SqliteHuey

from bench import job


class _Unsynced(sqlite3.Connection):
    """A connection with `synchronous=NORMAL`. Huey's own option chooses between FULL and OFF."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.execute("PRAGMA synchronous=NORMAL")


_IS_TIMED_PRODUCER = os.environ["BENCH_ROLE"] == "producer" and not job.IS_DRAIN
_SYNC = {"fsync": True} if _IS_TIMED_PRODUCER else {"fsync": None, "factory": _Unsynced}
huey = SqliteHuey(filename=os.environ["BENCH_URL"], timeout=30, **_SYNC)


run = huey.task()(job.run)


def enqueue(number: int, seconds: float, padding: str) -> None:
    """Hand over one job."""
    run(number, seconds, padding)
