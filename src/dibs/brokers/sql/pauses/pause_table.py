"""The table `dibs_pauses`, which lists the paused tasks. Begins no transaction.

Times are this machine's in the values, and the database's in the table. See `JobTable.skew`.
"""

from __future__ import annotations

from dibs.brokers.tables.connection import Connection
from dibs.model.message import now_ms
from dibs.model.pauses import PausedTask, in_force

#: A condition for the statements of a claim. All statements here are served by the primary key.
ANY = "EXISTS (SELECT 1 FROM dibs_pauses WHERE namespace >= '')"
_READ = "SELECT task, since, until FROM dibs_pauses WHERE namespace = ? ORDER BY task"
_STORE = """
INSERT INTO dibs_pauses (namespace, task, since, until) VALUES (?, ?, ?, ?)
ON CONFLICT (namespace, task) DO UPDATE SET since = excluded.since, until = excluded.until
"""
_REMOVE = "DELETE FROM dibs_pauses WHERE namespace = ? AND task = ?"
_ENDED = "FROM dibs_pauses WHERE namespace >= '' AND until <= ?"
_HAS_ENDED, _PRUNE = f"SELECT 1 {_ENDED}", f"DELETE {_ENDED}"


def read(connection: Connection, prefix: str, skew: int) -> dict[str, PausedTask]:
    """Return the pauses of a namespace that are in force, by task."""
    stored = [
        PausedTask(task=task, since=since - skew, until=None if until is None else until - skew)
        for task, since, until in connection.execute(_READ, (prefix,))
    ]
    return in_force(stored, now_ms())


def store(connection: Connection, prefix: str, skew: int, pause: PausedTask) -> None:
    """Store a pause in place of an earlier one of its task."""
    until = None if pause.until is None else pause.until + skew
    connection.execute(_STORE, (prefix, pause.task, pause.since + skew, until))


def remove(connection: Connection, prefix: str, task: str) -> None:
    """Delete the pause of a task, if it has one."""
    connection.execute(_REMOVE, (prefix, task))


def has_ended(connection: Connection, now: int) -> bool:
    """Tell whether `prune` would delete a pause."""
    return bool(connection.execute(_HAS_ENDED, (now,)).fetchall())


def prune(connection: Connection, now: int) -> None:
    """Delete the pauses of all namespaces that have ended. While any is stored, each claim reads the table."""
    connection.execute(_PRUNE, (now,))
