"""The table `dibs_passes`: how far each task's declaration is applied. Also its holds. Begins no transaction.

Each worker that waits for a pass stores its own hold, which counts only while that worker is registered.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from typing import NamedTuple

from dibs.brokers.reconciling import DISPUTED
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.gate.numbers import debounce_hold
from dibs.brokers.sql.reconciling import roster
from dibs.brokers.tables.connection import Connection
from dibs.model.facts import Unreconciled
from dibs.schedules.catalog import TaskEntry

# Served by the primary keys.
_READ = "SELECT task, declaration, ordering, position, last_seq FROM dibs_passes WHERE namespace = ?"
_STORE = """
INSERT INTO dibs_passes (namespace, task, declaration, ordering, position, last_seq) VALUES (?1, ?2, ?3, ?4, ?5, ?6)
ON CONFLICT (namespace, task) DO UPDATE SET declaration = excluded.declaration, ordering = excluded.ordering,
    position = excluded.position, last_seq = excluded.last_seq
"""
_OF_TASKS = "namespace = ?1 AND task IN (SELECT value FROM json_each(?2))"
_ADVANCE = f"UPDATE dibs_passes SET position = ?3 WHERE {_OF_TASKS} AND position < ?3"  # noqa: S608
_HOLD = "INSERT INTO dibs_holds (namespace, worker, task, name) VALUES (?, ?, ?, ?)"
_END_HOLDS = f"DELETE FROM dibs_holds WHERE {_OF_TASKS}"  # noqa: S608
_WITHDRAW = "DELETE FROM dibs_holds WHERE worker = ? OR worker NOT IN (SELECT id FROM dibs_workers)"


class Pass(NamedTuple):
    """A task's row."""

    declaration: str | None
    #: A digest of the order or the debounced key that all its waiting jobs have, or "".
    ordering: str
    #: The last `seq` that is handled.
    position: int
    #: The `seq` at which the pass ends. None once it has ended.
    last_seq: int | None

    def held_limit(self, task: TaskEntry) -> str:
        """Return the limit that must wait for this pass, or ""."""
        return task.limit_name if task.is_ordered and not self.ordering else ""

    def hold(self, task: TaskEntry) -> str:
        """Return the name of the limit or the debounce that must wait for this pass, or ""."""
        return debounce_hold(task.debounce) if task.debounce and not self.ordering else self.held_limit(task)


def read(connection: Connection, prefix: str) -> dict[str, Pass]:
    """Return the rows of a namespace, by task."""
    return {task: Pass(*row) for task, *row in connection.execute(_READ, (prefix,)).fetchall()}


def begin(connection: Connection, prefix: str, tasks: Mapping[str, TaskEntry], last_seq: int) -> dict[str, Pass]:
    """Begin a pass for each of these tasks whose declaration has changed. Return all rows."""
    stored, begun = read(connection, prefix), {}
    for name, task in tasks.items():
        before = stored.get(name, Pass(None, "", 0, None))
        if before.declaration != task.declaration:
            was_disputed = (before.declaration or "").endswith(DISPUTED)
            kept = before.ordering if before.ordering == _ordering(task) and not was_disputed else ""
            begun[name] = Pass(task.declaration, kept, 0, last_seq) if last_seq else _ended(task, 0)
    _store(connection, prefix, begun)
    return stored | begun


def advance(connection: Connection, prefix: str, tasks: Collection[str], position: int) -> None:
    """Move the cursors of these tasks forward."""
    connection.execute(_ADVANCE, (prefix, json.dumps(list(tasks)), position))


def end(connection: Connection, prefix: str, tasks: Mapping[str, TaskEntry], position: int) -> None:
    """End the passes of these tasks, and the holds of all workers for them."""
    _store(connection, prefix, {name: _ended(task, position) for name, task in tasks.items()})
    connection.execute(_END_HOLDS, (prefix, json.dumps(list(tasks))))


def set_holds(connection: Connection, prefix: str, worker: int, limits: Mapping[str, str]) -> bool:
    """Replace a worker's holds with these limits by task. Tell whether a hold may have ended."""
    withdrawn = connection.execute(_WITHDRAW, (worker,))
    if limits:
        connection.executemany(_HOLD, [(prefix, worker, task, name) for task, name in limits.items()])
    return withdrawn.rowcount > 0


def report(session: Session, prefix: str) -> list[Unreconciled]:
    """Return the tasks for which live workers have a pass under way."""
    workers = roster.read(session, prefix)
    leaders = workers.leaders()
    return [
        Unreconciled(task=name, held_limit=row.held_limit(workers.tasks[name]))
        for name, row in sorted(read(session.connection, prefix).items())
        if row.last_seq is not None and name in leaders
    ]


def _ordering(task: TaskEntry) -> str:
    if task.debounce:
        return task.selection.unique
    return task.selection.limit if task.is_ordered else ""


def _ended(task: TaskEntry, position: int) -> Pass:
    return Pass(task.declaration, _ordering(task), position, None)


def _store(connection: Connection, prefix: str, passes: Mapping[str, Pass]) -> None:
    if passes:
        connection.executemany(_STORE, [(prefix, task, *row) for task, row in passes.items()])
