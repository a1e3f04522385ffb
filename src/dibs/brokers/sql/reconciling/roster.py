"""The table `dibs_catalogs`: which worker has which tasks. Begins no transaction.

A worker without a row is stopping or of version 0.3.0. It counts with the catalog that it stores for the schedules,
but leads no task.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from dibs.brokers.reconciling import current_tasks
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.workers import COLUMNS, Worker
from dibs.brokers.tables.connection import Connection
from dibs.schedules.catalog import TaskEntry, unpack_catalog
from dibs.schedules.members import Member

_JOIN = """
INSERT INTO dibs_catalogs AS known (worker, namespace, revision, member) VALUES (?, ?, 1, ?)
ON CONFLICT (worker) DO UPDATE
SET namespace = excluded.namespace, revision = known.revision + 1, member = excluded.member
"""
_LEAVE = "DELETE FROM dibs_catalogs WHERE worker = ?"
_PRUNE = "DELETE FROM dibs_catalogs WHERE worker NOT IN (SELECT id FROM dibs_workers)"
# Served by the primary keys.
_WORKERS = "dibs_workers LEFT JOIN dibs_catalogs ON worker = id WHERE coalesce(namespace, schedules_namespace) = ?"
_READ = f"SELECT coalesce(member, schedules), revision, {COLUMNS} FROM {_WORKERS} ORDER BY id"  # noqa: S608
_VERSION = f"""
SELECT count(*) || '/' || count(revision) || '/' || sum(id) || '/' || sum(coalesce(revision, 0)) FROM {_WORKERS}
"""  # noqa: S608


class Roster(NamedTuple):
    """The live workers of a namespace."""

    members: list[Member]
    #: Each task as it counts.
    tasks: dict[str, TaskEntry]
    #: The catalogs of the workers that reconcile, by id.
    catalogs: dict[int, bytes]

    def leaders(self) -> dict[str, int]:
        """Return the id of the leader of each task that has one."""
        latest = {catalog: worker for worker, catalog in self.catalogs.items()}
        return {task: worker for worker in sorted(latest.values()) for task in self.current_of(worker, self.tasks)}

    def current_of(self, worker: int, tasks: Iterable[str]) -> list[str]:
        """Return those of these tasks whose current declaration a worker has, if it reconciles."""
        own = unpack_catalog(self.catalogs[worker]).tasks if worker in self.catalogs else {}
        return [name for name in tasks if name in own and own[name].declaration == self.tasks[name].declaration]


def join(connection: Connection, prefix: str, worker: int, member: Member) -> None:
    """Store or replace a worker's catalog, and delete those of workers that are gone."""
    connection.execute(_PRUNE)
    connection.execute(_JOIN, (worker, prefix, msgspec.json.encode(member)))


def leave(connection: Connection, worker: int) -> None:
    """Delete a worker's catalog."""
    connection.execute(_LEAVE, (worker,))


def version(connection: Connection, prefix: str) -> str:
    """Return a text that changes with the result of `read`."""
    return connection.execute(_VERSION, (prefix,)).fetchall()[0][0] or ""


def read(session: Session, prefix: str) -> Roster:
    """Read the workers' catalogs."""
    members, catalogs = [], {}
    for data, revision, *row in session.connection.execute(_READ, (prefix,)).fetchall():
        worker = Worker(*row)
        if session.is_alive(worker):
            members.append(msgspec.json.decode(data, type=Member))
            if revision is not None:
                catalogs[worker.id] = members[-1].catalog
    return Roster(members, current_tasks(members), catalogs)
