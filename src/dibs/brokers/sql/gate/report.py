"""The operator's side of the gate."""

from __future__ import annotations

import json

from dibs.brokers.gate import Blocker, GateReport, Group, find_blockers, make_report
from dibs.brokers.sql.engine import Engine
from dibs.brokers.sql.gate import numbers
from dibs.brokers.sql.gate.table import HEADER, HOLDERS, decode_keys
from dibs.brokers.sql.ownership import Ownership
from dibs.brokers.sql.transitions import transaction
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IS_PARKED, PARKED

_IS_OURS = """queue IN (
    SELECT name FROM dibs_queues
    WHERE substr(name, 1, length(:prefix)) = :prefix AND name NOT IN (SELECT value FROM json_each(:hidden)))
"""
_COLUMNS = f"""
{HEADER}, coalesce(task, ''), substr(queue, length(:prefix) + 1),
CASE WHEN state = 2 THEN 'running' WHEN due <= {PARKED} + :now THEN 'ready' ELSE 'delayed' END
"""
RUNNING = f"SELECT {_COLUMNS}, id FROM {HOLDERS} AND {_IS_OURS}"  # noqa: S608 -- of constants
# Served by dibs_delayed.
WAITING = f"""
SELECT {_COLUMNS}, min(id), count(*),
       min(CASE WHEN enqueued > due - {PARKED} THEN enqueued ELSE due - {PARKED} END)
FROM dibs_jobs WHERE {IS_PARKED} AND {_IS_OURS} GROUP BY 1, 2, 3, 4
"""  # noqa: S608
# Served by the index of the ids.
ONE = f"SELECT {_COLUMNS}, id FROM dibs_jobs WHERE id = :id AND +{IS_PARKED} AND {_IS_OURS}"  # noqa: S608


class SqlGate:
    """See `Gate`."""

    def __init__(self, engine: Engine, ownership: Ownership) -> None:
        self._engine = engine
        self._ownership = ownership
        self._prefix = ownership.prefix

    def report(self) -> GateReport:
        """Return what runs and what waits."""
        with self._engine.snapshot() as connection:
            groups = self._groups(connection, RUNNING) + self._groups(connection, WAITING)
            declared, by_hand = numbers.read(connection, self._prefix)
        return make_report(groups, declared, by_hand)

    def blockers(self, job_id: str) -> list[Blocker]:
        """Return the full keys of a waiting job."""
        with self._engine.snapshot() as connection:
            if not (found := self._groups(connection, ONE, id=job_id)):
                return []
            running = self._groups(connection, RUNNING)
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
        rows = connection.execute(
            query, {"prefix": self._prefix, "hidden": hidden, "now": self._engine.now(), **values}
        )
        return [Group(keys, *fields) for header, *fields in rows if (keys := decode_keys(header))]
