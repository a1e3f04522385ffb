"""The table `dibs_catalogs`: which worker has which tasks. Begins no transaction.

A worker without a row is stopping or of version 0.3.0. It counts with the catalog that it stores for the schedules,
but leads no task.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from dibs.brokers.reconciling import Precedence
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.known_registrations import KnownRegistrations
from dibs.brokers.sql.workers import COLUMNS
from dibs.brokers.tables.connection import Connection
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import TaskEntry, unpack_catalog

_JOIN = """
INSERT INTO dibs_catalogs AS known (worker, namespace, revision, member) VALUES (?, ?, 1, ?)
ON CONFLICT (worker) DO UPDATE
SET namespace = excluded.namespace, revision = known.revision + 1, member = excluded.member
"""
# Otherwise `version` would not show a worker that comes and goes between two readings.
_TOUCH = """
UPDATE dibs_catalogs SET revision = revision + 1
WHERE worker = (SELECT min(worker) FROM dibs_catalogs WHERE namespace = ?)
"""
_LEAVE = "DELETE FROM dibs_catalogs WHERE worker = ?"
_PRUNE = "DELETE FROM dibs_catalogs WHERE worker NOT IN (SELECT id FROM dibs_workers)"
# Served by the primary keys.
_WORKERS = "dibs_workers LEFT JOIN dibs_catalogs ON worker = id WHERE coalesce(namespace, schedules_namespace) = ?1"
_READ = f"""
SELECT CASE WHEN id NOT IN (SELECT value FROM json_each(?2)) THEN coalesce(member, schedules) END, revision, {COLUMNS}
FROM {_WORKERS} ORDER BY id
"""  # noqa: S608
VERSION = f"""
SELECT count(*) || '/' || count(revision) || '/' || sum(id) || '/' || sum(coalesce(revision, 0)) FROM {_WORKERS}
"""  # noqa: S608


class Roster(NamedTuple):
    """The live workers of a namespace."""

    registrations: list[Registration]
    precedence: Precedence
    #: The tasks of the workers that reconcile, by id.
    catalogs: dict[int, dict[str, TaskEntry]]

    def workers_with(self, name: str, task: TaskEntry) -> list[int]:
        """Return the ids of the workers that reconcile and have this declaration, in order."""
        having = ((worker, tasks[name]) for worker, tasks in self.catalogs.items() if name in tasks)
        return [worker for worker, other in having if other.declaration == task.declaration]

    def leader(self, name: str, task: TaskEntry) -> int | None:
        """Return the id of the worker that applies this declaration in the queues where it counts."""
        return max(self.workers_with(name, task), default=None)


def join(connection: Connection, prefix: str, worker: int, registration: Registration) -> None:
    """Store or replace a worker's catalog, and delete those of workers that are gone."""
    connection.execute(_PRUNE)
    connection.execute(_TOUCH, (prefix,))
    connection.execute(_JOIN, (worker, prefix, msgspec.json.encode(registration)))


def leave(connection: Connection, worker: int) -> None:
    """Delete a worker's catalog."""
    connection.execute(_LEAVE, (worker,))


def version(connection: Connection, prefix: str) -> str:
    """Return a text that changes with the result of `Reader.read`."""
    return connection.execute(VERSION, (prefix,)).fetchall()[0][0] or ""


class Reader:
    """Reads the catalogs that it does not know yet."""

    def __init__(self) -> None:
        self._known = KnownRegistrations(_READ, Registration)

    def read(self, session: Session, prefix: str) -> Roster:
        """Return the present workers."""
        found = self._known.read(session, prefix)
        joined = {worker.id: each for (worker, revision), each in found.items() if revision is not None}
        catalogs = {worker: unpack_catalog(each.catalog).tasks for worker, each in joined.items()}
        return Roster(list(found.values()), Precedence(found.values()), catalogs)
