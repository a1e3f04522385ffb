"""Writes a worker's tasks to `dibs_tasks`, from which the SQL function `dibs_enqueue` takes their options.

A task has a row with all options, and one with its limits for each queue that a worker with the task has consumed.
There the queue follows the namespace and a `#`. A queue without a row has the limits of the task's own row if that
row's `named_queues` has it or its family, and otherwise none. Older versions write no such list, which voids the
queues' rows. An order must hold in all its queues at once, so a worker also writes it to the rows of other queues.

The worker that started last wins. No row is ever deleted: a trigger must also work while no worker runs.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.sql.reconciling import passes
from dibs.errors import BrokerError
from dibs.model.names import family_of
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import Catalog, TaskEntry, unpack_catalog

_LOG = logging.getLogger("dibs.postgres")

# Served by the primary key.
_READ = """
SELECT namespace, name, CAST(entry AS text) FROM dibs_tasks
WHERE (namespace = ?1 OR namespace > ?1 || '#' AND namespace < ?1 || '$') AND name = ANY(?2)
"""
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
WHERE entry - 'default_queue' <> '{}' OR entry IS DISTINCT FROM (
    SELECT entry FROM dibs_tasks WHERE namespace = given.namespace AND name = given.name)
ORDER BY namespace, name
ON CONFLICT (namespace, name) DO UPDATE SET started = excluded.started, entry = excluded.entry
WHERE known.started <= excluded.started
"""

_Entry = dict[str, Any]
#: By the row's namespace and name.
_Entries = dict[tuple[str, str], _Entry]


class _Row(msgspec.Struct, frozen=True):
    started: int
    namespace: str
    name: str
    entry: _Entry


class _Order(NamedTuple):
    """What decides the key of a call's order."""

    name: str
    by: list[object]


def write(session: PostgresSession, prefix: str, registration: Registration) -> None:
    """Store the tasks. A refusal is only logged, because the worker can run jobs without these rows."""
    catalog, started = unpack_catalog(registration.catalog), registration.started + session.jobs.skew
    rows = [_Row(started, prefix, name, _to_entry(task, catalog)) for name, task in catalog.tasks.items()]
    for queue in set(registration.queues):
        rows += _rows_of_queue(started, f"{prefix}#{queue}", catalog)
    ordered = [row for row in rows if row.namespace == prefix and "is_ordered" in row.entry]
    try:
        with session.write():
            stored = _read(session, prefix, ordered)
            _repeat_passes(session, prefix, registration, ordered, stored)
            others: dict[tuple[str, str], _Row] = {}
            if any(task.limit_parts for task in catalog.tasks.values()):
                others = {(row.namespace, row.name): row for row in _of_older_workers(session, prefix, registration)}
            stored |= {key: row.entry for key, row in others.items()}
            for place, name in _without_the_order(prefix, registration, ordered, stored):
                others[place, name] = _Row(started, place, name, _to_limits(catalog.tasks[name]))
            session.connection.execute(_WRITE, (msgspec.json.encode([*rows, *others.values()]).decode(),))
    except BrokerError as error:
        if session.connection.is_closed:
            raise
        _LOG.warning("The options of the tasks were not stored, so dibs_enqueue may use older ones. error=%s", error)


def _to_entry(task: TaskEntry, catalog: Catalog) -> _Entry:
    entry: _Entry = msgspec.to_builtins(task)
    return entry | {"named_queues": sorted({task.queue, *catalog.queues})} if task.limit_parts else entry


def _rows_of_queue(started: int, place: str, catalog: Catalog) -> Iterator[_Row]:
    for name, task in catalog.tasks.items():
        if task.limit_parts or not task.limit_name:  # version 0.5.0 does not describe its limits
            yield _Row(started, place, name, _to_limits(task))


def _to_limits(task: TaskEntry) -> _Entry:
    limits = {"limit_parts": msgspec.to_builtins(task.limit_parts)} if task.limit_parts else {}
    return {"default_queue": task.queue, **limits} | ({"is_ordered": True} if task.is_ordered else {})


def _read(session: PostgresSession, prefix: str, tasks: list[_Row]) -> _Entries:
    if not tasks:
        return {}
    found = session.connection.execute(_READ, (prefix, [task.name for task in tasks]))
    return {(place, name): msgspec.json.decode(entry) for place, name, entry in found}


def _repeat_passes(
    session: PostgresSession, prefix: str, registration: Registration, ordered: list[_Row], stored: _Entries
) -> None:
    """Have the waiting calls read again that may have no place in this worker's order, or new ones overtake them."""
    everywhere, in_queues = list[str](), list[tuple[str, str]]()
    for task in ordered:
        entry, own = stored.get((prefix, task.name), {}), _order_of(task.entry)
        if "named_queues" in entry:
            for queue in registration.queues:
                default = entry if _names(entry, queue) else {}
                if _order_of(stored.get((f"{prefix}#{queue}", task.name), default)) != own:
                    in_queues.append((task.name, queue))
        elif "is_ordered" in entry and "limit_parts" not in entry:  # version 0.5.0 has registered it
            everywhere.append(task.name)
    passes.forget(session, prefix, everywhere)
    passes.forget_queues(session, prefix, in_queues)


def _of_older_workers(session: PostgresSession, prefix: str, registration: Registration) -> Iterator[_Row]:
    for queue, since, member in session.connection.execute(_WITHOUT_ROWS, (prefix,)):
        if queue not in registration.queues:
            catalog = unpack_catalog(msgspec.json.decode(member, type=Registration).catalog)
            yield from _rows_of_queue(since, f"{prefix}#{queue}", catalog)


def _without_the_order(
    prefix: str, registration: Registration, ordered: list[_Row], stored: _Entries
) -> Iterator[tuple[str, str]]:
    """Return the rows of the app's other queues that lack its order.

    A row that gives the task another `queue=` is that of another machine, unless it has the same limit.
    """
    tasks = {task.name: task.entry for task in ordered if "named_queues" in task.entry}
    for (place, name), entry in stored.items():
        queue = place[len(prefix) + 1 :]
        if not queue or queue in registration.queues or name not in tasks or not _names(tasks[name], queue):
            continue
        order, own = _order_of(entry), _order_of(tasks[name])
        if order != own and (order.name == own.name or entry.get("default_queue") == tasks[name]["queue"]):
            if order.name not in {"", own.name}:
                _LOG.warning(
                    "Calls from SQL into this queue now get another order. That is right after a rename. If each "
                    "machine has its own order, give the task that machine's queue=. task=%s queue=%s old=%s new=%s",
                    name, queue, order.name, own.name,
                )  # fmt: skip
            yield place, name


def _names(entry: _Entry, queue: str) -> bool:
    return queue in entry["named_queues"] or bool(family_of(queue, entry["named_queues"]))


def _order_of(entry: _Entry) -> _Order:
    if "is_ordered" not in entry or "limit_parts" not in entry:
        return _Order("", [])
    first = entry["limit_parts"][0]
    return _Order(first["keys"]["limit"], list(first["by"]))
