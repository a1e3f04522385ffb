"""Writes a worker's tasks to `dibs_tasks`, from which the SQL function `dibs_enqueue` takes their options.

A task has a row with all options, and one with its limits for each queue that a worker with the task has consumed.
There the queue follows the namespace and a `#`. A queue without a row has the limits of the task's own row if that
row's `named_queues` has it or its family, and otherwise none. Older versions write no such list, which voids the
queues' rows.

The worker that started last wins. No row is ever deleted: a trigger must also work while no worker runs.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any

import msgspec

from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.sql.reconciling import passes
from dibs.errors import BrokerError
from dibs.model.names import family_of
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import Catalog, TaskEntry, unpack_catalog

_LOG = logging.getLogger("dibs.postgres")

# Served by the primary key.
_READ = "SELECT namespace, name, CAST(entry AS text) FROM dibs_tasks WHERE namespace = ANY(?) AND name = ANY(?)"
# The newest worker of each queue that has no rows since its start, as one of an older version. Served by the
# primary keys.
_WITHOUT_ROWS = """
SELECT DISTINCT ON (queue) queue, started, member
FROM dibs_workers AS other JOIN dibs_catalogs AS known ON worker = id,
     json_array_elements_text(CAST(queues AS json)) AS whole, substr(whole, length(?1) + 1) AS queue
WHERE known.namespace = ?1 AND (
    SELECT true FROM dibs_tasks WHERE namespace = ?1 || '#' || queue AND started >= other.started LIMIT 1) IS NULL
ORDER BY queue, started DESC
"""
# Served by the primary key. Workers lock the rows in one order, so they cannot deadlock. Most rows only say that a
# task has no limit in a queue, and writing those again would make workers that start together wait for each other.
_WRITE = """
INSERT INTO dibs_tasks AS known (started, namespace, name, entry)
SELECT * FROM jsonb_to_recordset(CAST(? AS jsonb)) AS given (started bigint, namespace text, name text, entry jsonb)
WHERE entry <> '{}' OR entry IS DISTINCT FROM (
    SELECT entry FROM dibs_tasks WHERE namespace = given.namespace AND name = given.name)
ORDER BY namespace, name
ON CONFLICT (namespace, name) DO UPDATE SET started = excluded.started, entry = excluded.entry
WHERE known.started <= excluded.started
"""

_Entry = dict[str, Any]


class _Row(msgspec.Struct, frozen=True):
    started: int
    namespace: str
    name: str
    entry: _Entry


def write(session: PostgresSession, prefix: str, registration: Registration) -> None:
    """Store the tasks. A refusal is only logged, because the worker can run jobs without these rows."""
    catalog, started = unpack_catalog(registration.catalog), registration.started + session.jobs.skew
    rows = [_Row(started, prefix, name, _to_entry(task, catalog)) for name, task in catalog.tasks.items()]
    for queue in set(registration.queues):
        rows += _rows_of_queue(started, f"{prefix}#{queue}", catalog)
    try:
        with session.write():
            _repeat_passes(session, prefix, registration)
            if any(task.limit_parts for task in catalog.tasks.values()):
                for queue, since, member in session.connection.execute(_WITHOUT_ROWS, (prefix,)):
                    if queue not in registration.queues:
                        other = unpack_catalog(msgspec.json.decode(member, type=Registration).catalog)
                        rows += _rows_of_queue(since, f"{prefix}#{queue}", other)
            session.connection.execute(_WRITE, (msgspec.json.encode(rows).decode(),))
    except BrokerError as error:
        if session.connection.is_closed:
            raise
        _LOG.warning("The options of the tasks were not stored, so dibs_enqueue may use older ones. error=%s", error)


def _to_entry(task: TaskEntry, catalog: Catalog) -> _Entry:
    entry: _Entry = msgspec.to_builtins(task)
    return entry | {"named_queues": sorted({task.queue, *catalog.queues})} if task.limit_parts else entry


def _rows_of_queue(started: int, place: str, catalog: Catalog) -> Iterator[_Row]:
    for name, task in catalog.tasks.items():
        if task.limit_parts:
            order = {"is_ordered": True} if task.is_ordered else {}
            yield _Row(started, place, name, {"limit_parts": task.limit_parts, **order})
        elif not task.limit_name:  # version 0.5.0 does not describe its limits
            yield _Row(started, place, name, {})


def _repeat_passes(session: PostgresSession, prefix: str, registration: Registration) -> None:
    """Have the waiting calls read again that may have no place in this worker's order, or new ones overtake them."""
    ordered = {name: task for name, task in unpack_catalog(registration.catalog).tasks.items() if task.is_ordered}
    if not ordered:
        return
    places = {queue: f"{prefix}#{queue}" for queue in registration.queues}
    found = session.connection.execute(_READ, ([prefix, *places.values()], list(ordered)))
    stored = {(place, name): msgspec.json.decode(entry) for place, name, entry in found}
    everywhere, in_queues = list[str](), list[tuple[str, str]]()
    for name, task in ordered.items():
        entry = stored.get((prefix, name), {})
        if "named_queues" in entry:
            named, own = entry["named_queues"], _order_of(msgspec.json.decode(msgspec.json.encode(task)))
            for queue, place in places.items():
                default = entry if queue in named or family_of(queue, named) else {}
                if _order_of(stored.get((place, name), default)) != own:
                    in_queues.append((name, queue))
        elif "is_ordered" in entry and "limit_parts" not in entry:  # version 0.5.0 has registered it
            everywhere.append(name)
    passes.forget(session, prefix, everywhere)
    passes.forget_queues(session, prefix, in_queues)


def _order_of(entry: _Entry) -> object:
    """Return what decides the key of a call's order."""
    first = entry["limit_parts"][0] if "is_ordered" in entry and "limit_parts" in entry else None
    return first and (first["keys"]["limit"], first["by"])
