"""Reads and changes the schedules of one database file."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

from dibs.brokers.sqlite.deadlocks import refuse_deadlock
from dibs.brokers.sqlite.engine import SqliteEngine
from dibs.brokers.sqlite.locks import writers
from dibs.brokers.sqlite.schedule_table import ScheduleTable
from dibs.schedules.changes import Change, apply
from dibs.schedules.records import Record


class SqliteSchedules:
    """See `ScheduleStore`."""

    def __init__(self, open: Callable[[], SqliteEngine], *, prefix: str) -> None:  # noqa: A002
        self._open = open
        self._prefix = prefix

    def read(self, name: str | None = None) -> list[Record]:
        """Return all schedules, or the one with this name."""
        opened = self._open()
        with opened.connection() as connection, opened.store.read():
            table = ScheduleTable(connection, self._prefix)
            return table.all() if name is None else list(filter(None, [table.get(name)]))

    def change(self, changes: Sequence[Change]) -> None:
        """Apply changes in one transaction."""
        opened = self._open()
        if os.getpid() in writers(opened.store.path):
            refuse_deadlock(opened.store.path)
        with opened.connection() as connection, opened.store.write(connection, size=len(changes) * 1024):
            table = ScheduleTable(connection, self._prefix)
            for change in changes:
                apply(table, change)
