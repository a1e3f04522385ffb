"""The table `dibs_catalogs`, with each worker's registration. Begins no transaction.

A worker's reconciler and its scheduler share the row. Each joins and leaves by itself, with a column of its own.
"""
# ruff: noqa: S608 -- built from constants

import json

import msgspec
from msgspec.structs import replace

from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.workers import COLUMNS, Worker
from dibs.brokers.tables.connection import Connection
from dibs.schedules.registrations import Registration

#: The workers of the namespace `?1` with their rows. All statements here are served by the primary keys.
WORKERS = "dibs_workers JOIN dibs_catalogs ON worker = id WHERE namespace = ?1"
PRUNE = "DELETE FROM dibs_catalogs WHERE worker NOT IN (SELECT id FROM dibs_workers)"
JOIN_SCHEDULES = """
INSERT INTO dibs_catalogs AS known (namespace, worker, registration, schedules) VALUES (?1, ?2, ?3, ?4)
ON CONFLICT (worker) DO UPDATE SET namespace = excluded.namespace, schedules = excluded.schedules,
    registration = CASE WHEN known.revision IS NULL THEN excluded.registration ELSE known.registration END
"""
_LEAVE_SCHEDULES = "UPDATE dibs_catalogs SET schedules = NULL WHERE worker = ?"
_SCHEDULING = f"SELECT registration, schedules FROM {WORKERS} AND schedules IS NOT NULL ORDER BY id"


def encode(registration: Registration) -> bytes:
    """Return the value of the column `registration`."""
    return msgspec.json.encode(replace(registration, declared=b""))


def join_schedules(connection: Connection, prefix: str, worker: int, registration: Registration) -> None:
    """Store that a worker runs the schedules, and delete the rows of workers that are gone."""
    connection.execute(PRUNE)
    connection.execute(JOIN_SCHEDULES, (prefix, worker, encode(registration), registration.declared))


def leave_schedules(connection: Connection, worker: int) -> None:
    """Withdraw a worker's schedules."""
    connection.execute(_LEAVE_SCHEDULES, (worker,))


def read_scheduling(connection: Connection, prefix: str) -> list[Registration]:
    """Return the workers that run the schedules, and are not known to be dead."""
    return [_decode(*row) for row in connection.execute(_SCHEDULING, (prefix,)).fetchall()]


def _decode(registration: bytes, schedules: bytes | None) -> Registration:
    return replace(msgspec.json.decode(registration, type=Registration), declared=schedules or b"")


class KnownRegistrations:
    """Reads each registration once. It lists all tasks, and all workers follow each one that joins or leaves.

    Args:
        condition: selects the rows.
        revision: an expression that changes if a row must be read again.
        schedules: an expression for `Registration.declared`.
    """

    def __init__(self, condition: str, *, revision: str, schedules: str) -> None:
        if_new = "CASE WHEN id NOT IN (SELECT value FROM json_each(?2)) THEN {} END".format
        self._statement = f"""
            SELECT {if_new("registration")}, {if_new(schedules)}, {revision}, {COLUMNS}
            FROM {WORKERS} AND {condition} ORDER BY id"""
        self._known: dict[tuple[Worker, int | None], Registration] = {}

    def read(self, session: Session, prefix: str) -> dict[tuple[Worker, int | None], Registration]:
        """Return the registrations of the live workers, by worker and revision."""
        while True:
            ids = json.dumps([worker.id for worker, _ in self._known])
            rows = session.connection.execute(self._statement, (prefix, ids)).fetchall()
            found = {(Worker(*row), revision): (data, schedules) for data, schedules, revision, *row in rows}
            outdated = {worker.id for worker, _ in self._known.keys() - found.keys()}
            self._known = {
                key: self._known.get(key) or _decode(*data)
                for key, data in found.items()
                if key[0].id not in outdated
            }
            if len(self._known) == len(found):
                break
        alive = set(session.find_alive([worker for worker, _ in found]))
        return {key: each for key, each in self._known.items() if key[0] in alive}
