"""Reads and changes the schedules of one database."""

from collections.abc import Sequence

from dibs.brokers.sql import registrations
from dibs.brokers.sql.engine import Engine
from dibs.brokers.sql.failover import at_most_once, repeatable
from dibs.brokers.sql.schedules.schedule_table import ScheduleTable, lock_name
from dibs.schedules.changes import Change, apply
from dibs.schedules.records import Record
from dibs.schedules.registrations import Registration


class SqlSchedules:
    """The `ScheduleStore` of one database."""

    def __init__(self, engine: Engine, *, prefix: str) -> None:
        self._engine = engine
        self._prefix = prefix

    @repeatable
    def read(self, name: str | None = None) -> list[Record]:
        with self._engine.snapshot() as connection:
            table = ScheduleTable(connection, self._prefix)
            return table.all() if name is None else list(filter(None, [table.get(name)]))

    @repeatable
    def members(self) -> list[Registration]:
        with self._engine.snapshot() as connection:
            return registrations.read_scheduling(connection, self._prefix)

    @at_most_once
    def change(self, changes: Sequence[Change]) -> None:
        """Apply changes in one transaction."""
        with self._engine.session(checks_deadlock=True) as session:
            session.refuse_deadlock()
            with session.write(size=len(changes) * 1024):
                session.jobs.lock(session.connection, [lock_name(self._prefix)])
                table = ScheduleTable(session.connection, self._prefix)
                for change in changes:
                    apply(table, change)
