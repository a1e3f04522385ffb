"""Reads from the server whether a worker is alive, and its status. `consumer/lease.py` writes both."""

from __future__ import annotations

import json

import msgspec

from dibs.brokers.sql.workers import Worker
from dibs.brokers.tables.connection import Connection
from dibs.ledger.snapshot import WorkerInfo

_STATUS = msgspec.json.Decoder(WorkerInfo)

# The functions are served by the primary keys.
_IS_ALIVE = """
SELECT 1 FROM dibs_session_1(?) AS its
WHERE boot = pg_postmaster_start_time() AND beat + lease > clock_timestamp() AND NOT dibs_is_unlocked_1(its)
"""
_READ_STATUS = "SELECT status FROM dibs_session_1(?)"
_OTHERS = "SELECT queues, (dibs_session_1(id)).status FROM dibs_workers WHERE id <> ?"


def is_alive(connection: Connection, worker: Worker) -> bool:
    """Tell whether a worker is connected, and its lease lasts."""
    return connection.execute(_IS_ALIVE, (worker.id,)).fetchone() is not None


def read_status(connection: Connection, worker: Worker) -> WorkerInfo | None:
    """Return a worker's last status, or None if it is missing or of another version."""
    (status,) = connection.execute(_READ_STATUS, (worker.id,)).fetchone()
    return _decode(status)


def served_with_room(connection: Connection, me: int) -> set[str]:
    """Return the queues of the other workers that had a free slot according to their last status."""
    served: set[str] = set()
    for queues, stored in connection.execute(_OTHERS, (me,)):
        status = _decode(stored)
        if status is not None and not status.is_ending and sum(each.held for each in status.executors) < status.slots:
            served.update(json.loads(queues))
    return served


def _decode(status: bytes | None) -> WorkerInfo | None:
    try:
        return None if status is None else _STATUS.decode(status)
    except msgspec.DecodeError:
        return None
