"""Writes a worker's tasks to `dibs_tasks`, from which the SQL function `dibs_enqueue` takes their options.

The worker that started last wins. No row is ever deleted: a trigger must also work while no worker runs.
"""

from __future__ import annotations

import logging

import msgspec

from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.sql.reconciling import passes
from dibs.errors import BrokerError
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import unpack_catalog

_LOG = logging.getLogger("dibs.postgres")

# Served by the primary key. While version 0.5.0 had registered these tasks, their calls got no place in the order.
_UNORDERED = """
SELECT name FROM dibs_tasks
WHERE namespace = ? AND name = ANY(?) AND entry -> 'is_ordered' IS NOT NULL AND entry -> 'limit_parts' IS NULL
"""
# Served by the primary key. Workers lock the rows in one order, so they cannot deadlock.
_WRITE = """
INSERT INTO dibs_tasks AS known (started, namespace, name, entry)
SELECT ?, ?, key, value FROM jsonb_each(CAST(? AS jsonb)) ORDER BY key
ON CONFLICT (namespace, name) DO UPDATE SET started = excluded.started, entry = excluded.entry
WHERE known.started <= excluded.started
"""


def write(session: PostgresSession, prefix: str, registration: Registration) -> None:
    """Store the tasks. A refusal is only logged, because the worker can run jobs without these rows."""
    entries = unpack_catalog(registration.catalog).tasks
    tasks, ordered = msgspec.json.encode(entries).decode(), [name for name in entries if entries[name].is_ordered]
    try:
        with session.write():
            if ordered:  # new calls must not overtake the waiting ones
                passes.forget(
                    session, prefix, [name for (name,) in session.connection.execute(_UNORDERED, (prefix, ordered))]
                )
            session.connection.execute(_WRITE, (registration.started + session.jobs.skew, prefix, tasks))
    except BrokerError as error:
        if session.connection.is_closed:
            raise
        _LOG.warning("The options of the tasks were not stored, so dibs_enqueue may use older ones. error=%s", error)
