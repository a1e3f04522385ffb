"""The table `dibs_passes`: how far each task's declaration is applied. Also its holds. Begins no transaction.

A task has a *common* row, which follows its newest declaration. It stands for every queue without a row of its own.
A queue gets one when workers differ in the declaration, or when a pass must leave one of its jobs alone.

Each worker that waits for a pass stores its own hold, which counts only while that worker is registered.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from dibs.brokers.reconciling import DISPUTED, mark_disputed
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.gate.limit_terms import debounce_hold
from dibs.brokers.sql.reconciling import catalogs
from dibs.brokers.tables.connection import Connection
from dibs.model.diagnostics import Unreconciled
from dibs.schedules.task_catalog import TaskEntry

#: In place of a queue's name, for the common row.
COMMON = ""

# Served by the primary keys.
_READ = "SELECT task, queue, declaration, ordering, position, last_seq FROM dibs_passes WHERE namespace = ?"
_INSERT = """
INSERT INTO dibs_passes (namespace, queue, task, declaration, ordering, position, last_seq)
VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT (namespace, task, queue) DO"""
_ADD = f"{_INSERT} NOTHING"
_STORE = f"""{_INSERT} UPDATE SET declaration = excluded.declaration, ordering = excluded.ordering,
    position = excluded.position, last_seq = excluded.last_seq
"""
_DELETE = "DELETE FROM dibs_passes WHERE namespace = ? AND queue = ? AND task = ?"
_OF_TASKS = "namespace = ?1 AND queue = ?2 AND task IN (SELECT value FROM json_each(?3))"
_ADVANCE = f"UPDATE dibs_passes SET position = ?4 WHERE {_OF_TASKS} AND position < ?4"  # noqa: S608
_HOLD = "INSERT INTO dibs_holds (namespace, worker, task, name) VALUES (?, ?, ?, ?)"
_END_HOLD = "DELETE FROM dibs_holds WHERE namespace = ? AND worker = ? AND task = ?"
_OWN_OR_LEFT = "dibs_holds WHERE worker = ? OR worker NOT IN (SELECT id FROM dibs_workers)"
_WITHDRAW, _ANY_TO_WITHDRAW = f"DELETE FROM {_OWN_OR_LEFT}", f"SELECT 1 FROM {_OWN_OR_LEFT} LIMIT 1"  # noqa: S608


class Pass(NamedTuple):
    """A row."""

    declaration: str | None
    #: A digest of the order or the debounced key that all its waiting jobs have, or "".
    ordering: str
    #: The last `seq` that is handled.
    position: int
    #: The `seq` at which the pass ends. None once it has ended.
    last_seq: int | None


#: The row of jobs that may follow any declaration.
_UNKNOWN = Pass(DISPUTED, "", 0, None)
#: By task and queue.
Rows = dict[str, dict[str, Pass]]


class Share:
    """The rows of a task that one declaration is responsible for, by queue."""

    def __init__(self, workers: catalogs.Roster, name: str, task: TaskEntry, rows: Mapping[str, Pass]) -> None:
        self.name = name
        self.task = task
        self._precedence = precedence = workers.precedence
        self._separate = rows.keys() - {COMMON}
        self.rows = {queue: rows[queue] for queue in self._separate if self.counts_in(queue)}
        if precedence.is_newest(name, task):
            self.rows[COMMON] = rows.get(COMMON, _UNKNOWN)

    @property
    def unfinished(self) -> dict[str, Pass]:
        """The rows whose pass has not ended."""
        return {queue: row for queue, row in self.rows.items() if row.last_seq}

    def counts_in(self, queue: str) -> bool:
        """Tell whether the jobs of a queue must follow this declaration."""
        return self._precedence.counts(self.name, self.task, queue)

    def find_pass(self, queue: str) -> Pass | None:
        """Return the unfinished pass that reads the jobs of a queue."""
        row = self.rows.get(queue if queue in self._separate else COMMON)
        return row if row is not None and row.last_seq else None

    def hold(self) -> str:
        """Return the name of the limit or the debounce that must wait for the passes, or ""."""
        rows = self.unfinished
        if (
            COMMON in rows
            and self._separate
            and self._separate.issuperset(self._precedence.queues(self.name, self.task))
        ):
            del rows[COMMON]  # its pass changes no job
        if all(row.ordering for row in rows.values()):
            return ""
        if self.task.debounce:
            return debounce_hold(self.task.debounce)
        return self.task.limit_name if self.task.is_ordered else ""

    def held_limit(self) -> str:
        """Return the limit that must wait for the passes, or ""."""
        return self.task.limit_name if self.task.is_ordered and self.hold() else ""


def lock(session: Session, prefix: str) -> None:
    """Keep other workers from changing the rows of a namespace until the transaction ends."""
    session.jobs.lock(session.connection, [f"passes of {prefix}"])


def read(connection: Connection, prefix: str) -> Rows:
    """Return the rows of a namespace."""
    rows: Rows = {}
    for task, queue, *row in connection.execute(_READ, (prefix,)).fetchall():
        rows.setdefault(task, {})[queue] = Pass(*row)
    return rows


def divide(workers: catalogs.Roster, name: str, stored: Mapping[str, Pass]) -> dict[str, Pass]:
    """Return the rows that a task needs with these workers. The common row may change only after this."""
    rows, common = dict(stored), stored.get(COMMON, _UNKNOWN)
    if queues := workers.precedence.differing_queues(name):
        return dict.fromkeys(queues, common) | rows
    for queue, row in list(rows.items()):
        is_same = row.declaration == common.declaration and not (row.last_seq or common.last_seq)
        if is_same and queue != COMMON and workers.precedence.find(name, queue):
            del rows[queue]
    return rows


def begin(share: Share, last_seq: int, *, is_disputed: bool) -> None:
    """Begin a pass in each row of the share whose declaration has changed."""
    declaration, ordering = (
        (mark_disputed(share.task) if is_disputed else share.task).declaration,
        _ordering(share.task),
    )
    for queue, before in share.rows.items():
        if before.declaration != declaration:
            is_kept = before.ordering == ordering and not (before.declaration or "").endswith(DISPUTED)
            share.rows[queue] = Pass(declaration, ordering if is_kept or not last_seq else "", 0, last_seq or None)


def store(connection: Connection, prefix: str, before: Rows, after: Rows) -> None:
    """Replace the rows of the tasks in `after`."""
    changed, deleted = [], []
    for task, rows in after.items():
        stored = before.get(task, {})
        changed += [(prefix, queue, task, *row) for queue, row in rows.items() if row != stored.get(queue)]
        deleted += [(prefix, queue, task) for queue in stored.keys() - rows.keys()]
    if changed:
        connection.executemany(_STORE, changed)
    if deleted:
        connection.executemany(_DELETE, deleted)


def forget_queues(session: Session, prefix: str, pairs: Collection[tuple[str, str]]) -> None:
    """Have the next worker that joins read the jobs of each task in its queue again. Other passes go on."""
    if pairs:
        lock(session, prefix)
        session.connection.executemany(_STORE, [(prefix, queue, task, *_UNKNOWN) for task, queue in pairs])


def leave_out(connection: Connection, prefix: str, pairs: Iterable[tuple[str, str]]) -> None:
    """Record that the common row of each task does not stand for the queue, which will need a pass of its own."""
    if rows := [(prefix, queue, task, *_UNKNOWN) for task, queue in pairs]:
        connection.executemany(_ADD, rows)


def advance(connection: Connection, prefix: str, shares: Iterable[Share], position: int) -> None:
    """Move the cursors of these shares forward."""
    by_queue = defaultdict[str, list[str]](list)
    for share in shares:
        for queue in share.unfinished or share.rows:
            by_queue[queue].append(share.name)
    for queue, tasks in by_queue.items():
        connection.execute(_ADVANCE, (prefix, queue, json.dumps(tasks), position))


def end(
    connection: Connection, prefix: str, workers: catalogs.Roster, shares: Iterable[Share], position: int
) -> None:
    """End the passes of these shares, and the holds of all workers for them."""
    ended: Rows = {}
    holds = []
    for share in shares:
        name, task = share.name, share.task
        ended[name] = {
            queue: Pass(row.declaration, _ordering(task), position, None) for queue, row in share.unfinished.items()
        }
        if task.debounce or task.is_ordered:
            holds += [(prefix, worker, name) for worker in workers.workers_with(name, task)]
    store(connection, prefix, {}, ended)
    if holds:
        connection.executemany(_END_HOLD, holds)


def has_holds(connection: Connection, worker: int) -> bool:
    """Tell whether `set_holds` would end any."""
    return bool(connection.execute(_ANY_TO_WITHDRAW, (worker,)).fetchall())


def set_holds(connection: Connection, prefix: str, worker: int, limits: Mapping[str, str]) -> bool:
    """Replace a worker's holds with these limits by task. Tell whether a hold may have ended."""
    withdrawn = connection.execute(_WITHDRAW, (worker,))
    if limits:
        connection.executemany(_HOLD, [(prefix, worker, task, name) for task, name in limits.items()])
    return withdrawn.rowcount > 0


def report(session: Session, prefix: str) -> list[Unreconciled]:
    """Return the tasks for which live workers have a pass under way."""
    workers, found = catalogs.Reader().read(session, prefix), []
    for name, rows in sorted(read(session.connection, prefix).items()):
        if any(row.last_seq for row in rows.values()):
            tasks = {each[name].declaration: each[name] for each in workers.catalogs.values() if name in each}
            shares = (Share(workers, name, task, rows) for task in tasks.values() if workers.leader(name, task))
            found += [Unreconciled(task=name, held_limit=share.held_limit()) for share in shares if share.unfinished]
    return list(dict.fromkeys(found))


def _ordering(task: TaskEntry) -> str:
    if task.debounce:
        return task.selection.unique
    return task.selection.limit if task.is_ordered else ""
