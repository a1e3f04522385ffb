"""Reads each worker's registration once. It lists all tasks, and all workers follow each one that joins or leaves."""

from __future__ import annotations

import json

import msgspec

from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.workers import Worker
from dibs.schedules.registrations import Registration


class KnownRegistrations[R: Registration]:
    """What one session has read. Begins no transaction.

    Args:
        statement: takes a namespace and a JSON list of ids. For each worker it returns the registration unless the id
            is in the list, a revision that changes with the registration, and `workers.COLUMNS`.
        kind: the type of the registrations.
    """

    def __init__(self, statement: str, kind: type[R]) -> None:
        self._statement = statement
        self._kind = kind
        self._known: dict[tuple[Worker, int | None], R] = {}

    def read(self, session: Session, prefix: str) -> dict[tuple[Worker, int | None], R]:
        """Return the registrations of the live workers, by worker and revision."""
        while True:
            ids = json.dumps([worker.id for worker, _ in self._known])
            rows = session.connection.execute(self._statement, (prefix, ids)).fetchall()
            found = {(Worker(*row), revision): data for data, revision, *row in rows}
            outdated = {worker.id for worker, _ in self._known.keys() - found.keys()}
            self._known = {
                key: self._known.get(key) or msgspec.json.decode(data, type=self._kind)
                for key, data in found.items()
                if key[0].id not in outdated
            }
            if len(self._known) == len(found):
                break
        alive = set(session.find_alive([worker for worker, _ in found]))
        return {key: each for key, each in self._known.items() if key[0] in alive}
