"""Stores a worker's tasks, from which the SQL function `dibs_enqueue` takes their options.

A task has one row with all options, from the worker that started last. Its limits can differ by queue, so they are
also part of a *profile*, which workers with the same code share: the limits of all their tasks, and their queues.

- A queue has the limits of the worker that started last among those that have consumed it and have the task.
- A queue without such a worker has those of the task's row if that row's profile names it, and otherwise none.
- An order must hold in all its queues at once, so a worker also gives it to other queues, in a profile of its own.

The rows outlive their workers, because a trigger must also work while none runs.
"""

import functools
import hashlib
import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from dibs.brokers.postgres.session import PostgresSession
from dibs.brokers.sql.reconciling import passes
from dibs.brokers.tables.connection import Connection
from dibs.errors import BrokerError
from dibs.model.names import family_of
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import Catalog, TaskEntry, unpack_catalog

_LOG = logging.getLogger("dibs.postgres")

# All are served by the primary keys, or by dibs_profile_queues_newest.
_READ_TASKS = "SELECT name, profile, CAST(entry AS text) FROM dibs_tasks WHERE namespace = ? AND name = ANY(?)"
_READ_QUEUES = "SELECT name, profile, started FROM dibs_profile_queues WHERE namespace = ? ORDER BY started DESC"
_READ_LIMITS = """
SELECT profile, name, CAST(entry AS text) FROM dibs_profile_tasks
WHERE profile = ANY(ARRAY(SELECT DISTINCT profile FROM dibs_profile_queues WHERE namespace = ?)) AND name = ANY(?)
"""
_WRITE_TASKS = """
INSERT INTO dibs_tasks AS known (started, namespace, profile, name, entry)
SELECT ?, ?, ?, key, value FROM jsonb_each(CAST(? AS jsonb))
ON CONFLICT (namespace, name) DO UPDATE
SET started = excluded.started, entry = excluded.entry, profile = excluded.profile
WHERE known.started <= excluded.started
"""
_WRITE_LIMITS = """
INSERT INTO dibs_profile_tasks (profile, name, entry) SELECT ?, key, value FROM jsonb_each(CAST(? AS jsonb))
ON CONFLICT DO NOTHING
"""
_WRITE_QUEUES = """
INSERT INTO dibs_profile_queues AS known (namespace, profile, name, started)
SELECT ?, ?, key, CAST(value AS bigint) FROM jsonb_each_text(CAST(? AS jsonb))
ON CONFLICT (profile, name) DO UPDATE SET started = excluded.started
WHERE excluded.started > coalesce(known.started, -1)
"""
# A profile replaces another if it has consumed all queues of that one later. Only the tasks that it lacks remain.
_PRUNE_LIMITS = """
DELETE FROM dibs_profile_tasks AS old
WHERE profile = ANY(ARRAY(
    SELECT profile FROM dibs_profile_queues AS other WHERE namespace = ?1 AND profile <> ?2 GROUP BY profile
    HAVING bool_and(other.started IS NULL OR other.started <= coalesce(
        (SELECT started FROM dibs_profile_queues WHERE profile = ?2 AND name = other.name), -1))))
AND (SELECT true FROM dibs_profile_tasks WHERE profile = ?2 AND name = old.name)
"""
_PRUNE_QUEUES = """
DELETE FROM dibs_profile_queues WHERE profile = ANY(ARRAY(
    SELECT profile FROM (
        SELECT profile FROM dibs_profile_queues WHERE namespace = ?1
        EXCEPT SELECT profile FROM dibs_tasks WHERE namespace = ?1) AS other
    WHERE NOT EXISTS (SELECT FROM dibs_profile_tasks WHERE profile = other.profile)))
"""

_Entry = dict[str, Any]


class _Order(NamedTuple):
    """What decides the key of a call's order."""

    name: str
    by: list[object]


class _Stored:
    """What the tables say about some tasks."""

    def __init__(self, connection: Connection, prefix: str, tasks: list[str]) -> None:
        own, limits = (connection.execute(each, (prefix, tasks)) for each in (_READ_TASKS, _READ_LIMITS))
        queues = connection.execute(_READ_QUEUES, (prefix,))
        #: By task, the profile and the entry of its row.
        self.tasks = {name: (profile, msgspec.json.decode(entry)) for name, profile, entry in own}
        self._limits: dict[tuple[str, str], _Entry] = {
            (profile, name): msgspec.json.decode(entry) for profile, name, entry in limits
        }
        #: By queue, the profiles that have consumed it, the newest first.
        self.consumers = defaultdict[str, list[str]](list)
        named = defaultdict[str, set[str]](set)
        for queue, profile, started in queues:
            named[profile].add(queue)
            if started is not None:
                self.consumers[queue].append(profile)
        self.is_named = functools.cache(lambda profile, queue: _names(named[profile], queue))

    def limits(self, task: str, queue: str) -> _Entry | None:
        """Return the limits from the newest worker of a queue that has the task."""
        found = (self._limits.get((profile, task)) for profile in self.consumers.get(queue, ()))
        return next(filter(None, found), None)


def write(session: PostgresSession, prefix: str, registration: Registration) -> None:
    """Store the tasks. A refusal is only logged, because the worker can run jobs without these rows."""
    catalog, started = unpack_catalog(registration.catalog), registration.started + session.jobs.skew
    connection, consumed = session.connection, set(registration.queues)
    limits = {name: _to_limits(task) for name, task in catalog.tasks.items()}
    ordered = {name: own for name, own in limits.items() if "is_ordered" in own}
    try:
        with session.write():
            session.jobs.lock(connection, [f"tasks of {prefix}"])
            if ordered:
                stored = _Stored(connection, prefix, list(ordered))
                passes.forget_queues(session, prefix, list(_outdated_passes(ordered, consumed, stored)))
                for tasks, queues in _without_the_order(catalog, ordered, consumed, stored).items():
                    _write_profile(connection, prefix, {name: ordered[name] for name in tasks}, (), queues, started)
            profile = _write_profile(connection, prefix, limits, catalog.queues, consumed, started)
            connection.execute(_WRITE_TASKS, (started, prefix, profile, _to_json(catalog.tasks)))
            connection.execute(_PRUNE_LIMITS, (prefix, profile))
            connection.execute(_PRUNE_QUEUES, (prefix,))
    except BrokerError as error:
        if connection.is_closed:
            raise
        _LOG.warning("The options of the tasks were not stored, so dibs_enqueue may use older ones. error=%s", error)


def _to_limits(task: TaskEntry) -> _Entry:
    limits = {"limit_parts": msgspec.to_builtins(task.limit_parts)} if task.limit_parts else {}
    return {"default_queue": task.queue, **limits} | ({"is_ordered": True} if task.is_ordered else {})


def _write_profile(
    connection: Connection,
    prefix: str,
    limits: dict[str, _Entry],
    named: Collection[str],
    consumed: Iterable[str],
    started: int,
) -> str:
    """Store a profile, and return its id."""
    profile = hashlib.sha256(msgspec.json.encode((prefix, limits, sorted(named)), order="sorted")).hexdigest()[:32]
    queues = dict.fromkeys(named) | dict.fromkeys(consumed, started)
    connection.execute(_WRITE_LIMITS, (profile, _to_json(limits)))
    connection.execute(_WRITE_QUEUES, (prefix, profile, _to_json(queues)))
    return profile


def _outdated_passes(ordered: dict[str, _Entry], consumed: set[str], stored: _Stored) -> Iterator[tuple[str, str]]:
    """Yield each task and queue whose waiting calls may have no place in this worker's order.

    They must be read again, or new calls overtake them.
    """
    for name, (profile, entry) in stored.tasks.items():
        if profile is not None and "limit_parts" in entry:
            for queue in consumed:
                limits = stored.limits(name, queue)
                if limits is None:
                    limits = entry if queue == entry["queue"] or stored.is_named(profile, queue) else {}
                if _order_of(limits) != _order_of(ordered[name]):
                    yield name, queue


def _without_the_order(
    catalog: Catalog, ordered: dict[str, _Entry], consumed: set[str], stored: _Stored
) -> dict[tuple[str, ...], list[str]]:
    """Return the app's other queues that lack an order, by the tasks that have it.

    A queue that gives the task another `queue=` is that of another machine, unless it has the same limit.
    """
    found = defaultdict[tuple[str, ...], list[str]](list)
    for queue in stored.consumers.keys() - consumed:
        tasks, is_named = [], _names(catalog.queues, queue)
        for name, own in ordered.items():
            if not (is_named or queue == own["default_queue"]) or (limits := stored.limits(name, queue)) is None:
                continue
            old, new = _order_of(limits), _order_of(own)
            if old != new and (old.name == new.name or limits.get("default_queue") == own["default_queue"]):
                if old.name not in {"", new.name}:
                    _LOG.warning(
                        "Calls from SQL into this queue now get another order. That is right after a rename. If each "
                        "machine has its own order, give the task that machine's queue=. "
                        "task=%s queue=%s old=%s new=%s",
                        name, queue, old.name, new.name,
                    )  # fmt: skip
                tasks.append(name)
        if tasks:
            found[tuple(tasks)].append(queue)
    return found


def _names(named: Collection[str], queue: str) -> bool:
    return queue in named or bool(family_of(queue, named))


def _order_of(entry: _Entry) -> _Order:
    if "is_ordered" not in entry or "limit_parts" not in entry:
        return _Order("", [])
    first = entry["limit_parts"][0]
    return _Order(first["keys"]["limit"], list(first["by"]))


def _to_json(value: object) -> str:
    return msgspec.json.encode(value).decode()
