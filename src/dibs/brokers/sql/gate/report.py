"""The operator's side of the gate."""

from __future__ import annotations

import json

from dibs.brokers.gate import Blocker, GateReport, Group, find_blockers, make_report
from dibs.brokers.sql.engine import Engine
from dibs.brokers.sql.gate import numbers
from dibs.brokers.sql.gate.parking import HEADER, HOLDERS, decode_keys
from dibs.brokers.sql.ownership import Ownership
from dibs.brokers.sql.transitions import transaction
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IS_PARKED, PARKED
from dibs.model.message import now_ms

_IS_OURS = """queue IN (
    SELECT name FROM dibs_queues
    WHERE substr(name, 1, length(:prefix)) = :prefix AND name NOT IN (SELECT value FROM json_each(:hidden)))
"""
_COLUMNS = f"""
{HEADER}, ifnull(task, ''), substr(queue, length(:prefix) + 1),
iif(state = 2, 'running', iif(due <= {PARKED} + :now, 'ready', 'delayed')), id
"""
_RUNNING = f"SELECT {_COLUMNS} FROM {HOLDERS} AND {_IS_OURS}"  # noqa: S608 -- of constants
# Served by dibs_delayed.
_WAITING = f"""
SELECT {_COLUMNS}, count(*), min(max(ifnull(enqueued, 0), due - {PARKED}))
FROM dibs_jobs WHERE {IS_PARKED} AND {_IS_OURS} GROUP BY 1, 2, 3, 4
"""  # noqa: S608
# Served by the index of the ids.
_ONE = f"SELECT {_COLUMNS} FROM dibs_jobs WHERE id = :id AND +{IS_PARKED} AND {_IS_OURS}"  # noqa: S608


class SqlGate:
    """See `Gate`."""

    def __init__(self, engine: Engine, ownership: Ownership) -> None:
        self._engine = engine
        self._ownership = ownership
        self._prefix = ownership.prefix

    def report(self) -> GateReport:
        """Return what runs and what waits."""
        with self._engine.snapshot() as connection:
            groups = self._groups(connection, _RUNNING) + self._groups(connection, _WAITING)
            declared, by_hand = numbers.read(connection, self._prefix)
        return make_report(groups, declared, by_hand)

    def blockers(self, job_id: str) -> list[Blocker]:
        """Return the full keys of a waiting job."""
        with self._engine.snapshot() as connection:
            if not (found := self._groups(connection, _ONE, id=job_id)):
                return []
            running = self._groups(connection, _RUNNING)
            return find_blockers(found[0], running, numbers.current(connection, self._prefix))

    def overrides(self) -> dict[str, int]:
        """Return the numbers that were set by hand."""
        with self._engine.snapshot() as connection:
            return numbers.read(connection, self._prefix)[1]

    def override(self, name: str, running: int | None) -> None:
        """Set a limit's number for all workers; None resets it."""
        with self._engine.session() as session, transaction(session) as changing:
            numbers.override(session.connection, self._prefix, name, running)
            changing.wake_blocked()

    def _groups(self, connection: Connection, query: str, **values: str) -> list[Group]:
        hidden = json.dumps(list(self._ownership.foreign_queues(connection)))
        rows = connection.execute(query, {"prefix": self._prefix, "hidden": hidden, "now": now_ms(), **values})
        return [Group(keys, *fields) for header, *fields in rows if (keys := decode_keys(header))]
