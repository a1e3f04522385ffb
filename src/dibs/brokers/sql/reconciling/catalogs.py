"""Which worker has which tasks, from the table of `sql/registrations.py`. Begins no transaction.

A worker without a revision is starting or stopping. It counts while it runs the schedules, but leads no task.
"""

from typing import NamedTuple

from dibs.brokers.reconciling import Precedence
from dibs.brokers.sql import registrations
from dibs.brokers.sql.engine import Session
from dibs.brokers.tables.connection import Connection
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import TaskEntry, unpack_catalog

_JOIN = """
INSERT INTO dibs_catalogs AS known (worker, namespace, revision, registration) VALUES (?, ?, 1, ?)
ON CONFLICT (worker) DO UPDATE
SET namespace = excluded.namespace, revision = coalesce(known.revision, 0) + 1, registration = excluded.registration
"""
# Otherwise `version` would not show a worker that comes and goes between two readings.
_TOUCH = """
UPDATE dibs_catalogs SET revision = revision + 1
WHERE worker = (SELECT min(worker) FROM dibs_catalogs WHERE namespace = ? AND revision IS NOT NULL)
"""
_LEAVE = "UPDATE dibs_catalogs SET revision = NULL WHERE worker = ?"
_COUNTS = "(revision IS NOT NULL OR schedules IS NOT NULL)"
# Served by the primary keys.
VERSION = f"""
SELECT count(*) || '/' || count(revision) || '/' || sum(id) || '/' || sum(coalesce(revision, 0))
FROM {registrations.WORKERS} AND {_COUNTS}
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
    connection.execute(registrations.PRUNE)
    connection.execute(_TOUCH, (prefix,))
    connection.execute(_JOIN, (worker, prefix, registrations.encode(registration)))


def leave(connection: Connection, worker: int) -> None:
    """Store that a worker no longer reconciles."""
    connection.execute(_LEAVE, (worker,))


def version(connection: Connection, prefix: str) -> str:
    """Return a text that changes with the result of `Reader.read`."""
    return connection.execute(VERSION, (prefix,)).fetchall()[0][0] or ""


class Reader:
    """Reads the catalogs that it does not know yet."""

    def __init__(self) -> None:
        self._known = registrations.KnownRegistrations(_COUNTS, revision="revision", schedules="NULL")

    def read(self, session: Session, prefix: str) -> Roster:
        """Return the present workers."""
        found = self._known.read(session, prefix)
        joined = {worker.id: each for (worker, revision), each in found.items() if revision is not None}
        catalogs = {worker: unpack_catalog(each.catalog).tasks for worker, each in joined.items()}
        return Roster(list(found.values()), Precedence(found.values()), catalogs)
