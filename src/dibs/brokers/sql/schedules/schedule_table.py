"""The table `dibs_schedules`: each record as JSON, with the columns that queries need. Begins no transaction."""

import logging

import msgspec

from dibs.brokers.tables.connection import Connection
from dibs.schedules.records import Record

_LOG = logging.getLogger("dibs.sqlite")

# Served by the primary key.
_GET = "SELECT schedule, record FROM dibs_schedules WHERE namespace = ? AND schedule = ?"
_ALL = "SELECT schedule, record FROM dibs_schedules WHERE namespace = ? AND declared >= ?"
_COUNT = "SELECT count(*) FROM dibs_schedules WHERE namespace = ?"
_DELETE = "DELETE FROM dibs_schedules WHERE namespace = ? AND schedule = ?"
_DISABLE = "UPDATE dibs_schedules SET wake = NULL, rewind = NULL WHERE namespace = ? AND schedule = ?"
_SET = """
INSERT INTO dibs_schedules (namespace, schedule, declared, wake, rewind, record) VALUES (?1, ?2, ?3, ?4, ?5, ?6)
ON CONFLICT (namespace, schedule) DO UPDATE SET declared = ?3, wake = ?4, rewind = ?5, record = ?6
"""
# Served by dibs_schedules_wake and dibs_schedules_rewind. Ticks come before schedules that were only changed.
_DUE = (
    "SELECT schedule, record FROM dibs_schedules WHERE namespace = ? AND wake BETWEEN 1 AND ? ORDER BY wake LIMIT ?",
    "SELECT schedule, record FROM dibs_schedules WHERE namespace = ? AND wake <= 0 AND wake <= ? LIMIT ?",
    "SELECT schedule, record FROM dibs_schedules WHERE namespace = ? AND rewind > ? LIMIT ?",
)


def lock_name(prefix: str) -> str:
    """Return the key for `JobTable.lock` that a transaction needs before it reads schedules to change them."""
    return f"schedules of {prefix}"


class ScheduleTable:
    """The schedules of one namespace, for the length of one transaction. See `dibs.schedules.changes.Table`."""

    def __init__(self, connection: Connection, prefix: str) -> None:
        self._connection = connection
        self._prefix = prefix
        self._read: dict[str, Record | None] = {}
        self._count: int | None = None

    def get(self, name: str) -> Record | None:
        """Return the schedule with this name."""
        if name not in self._read:
            self._select(_GET, name)
        return self._read.setdefault(name, None)

    def all(self, *, only_declared: bool = False) -> list[Record]:
        """Return the schedules."""
        return [record for record in self._select(_ALL, only_declared).values() if record]

    def due(self, now: int, limit: int) -> list[Record]:
        """Return schedules that must be planned. A damaged row is disabled, so that it cannot stop the others."""
        found: dict[str, Record | None] = {}
        for statement in _DUE:
            found |= self._select(statement, now, limit)
        for name in (name for name, record in found.items() if record is None):
            _LOG.error("A schedule is unreadable and does not tick. Store it again. schedule=%r", name)
            self._connection.execute(_DISABLE, (self._prefix, name))
        return [record for record in found.values() if record]

    def __setitem__(self, name: str, record: Record) -> None:
        if self._count is not None and self.get(name) is None:
            self._count += 1
        times = (record.wake, record.position.rewinds_before) if record.is_active else (None, None)
        text = msgspec.json.encode(record).decode()
        self._connection.execute(_SET, (self._prefix, name, record.definition.is_declared, *times, text))
        self._read[name] = record

    def __delitem__(self, name: str) -> None:
        self._connection.execute(_DELETE, (self._prefix, name))
        self._read[name] = self._count = None

    def __len__(self) -> int:
        if self._count is None:
            self._count = int(self._connection.execute(_COUNT, (self._prefix,)).fetchone()[0])
        return self._count

    def _select(self, statement: str, *values: object) -> dict[str, Record | None]:
        rows = self._connection.execute(statement, (self._prefix, *values))
        found = {name: _decode(name, text) for name, text in rows}
        self._read |= found
        return found


def _decode(name: str, text: str) -> Record | None:
    try:
        record = msgspec.json.decode(text, type=Record)
    except msgspec.DecodeError:
        return None
    return record if record.name == name else None
