"""Counts the jobs and workers of each queue."""
# ruff: noqa: S608 -- built from constants

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection

from dibs.brokers.contract import QueueInfo
from dibs.brokers.sql import workers
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.job_table import WAITING
from dibs.brokers.tables.states import DEAD, DELAYED, PENDING, RUNNING

# Each is served by its state's index alone, except for the few running jobs. They count queue by queue, because
# grouping takes nearly twice as long.
_COUNT = "(SELECT count(*) FROM dibs_jobs WHERE {} AND queue = name)"
_READY, _DELAYED = (" + ".join(map(_COUNT.format, WAITING[state])) for state in ("ready", "delayed"))
_DEAD = _COUNT.format(f"state = {DEAD}")
_PENDING = _COUNT.format(f"state = {DELAYED} AND due = {PENDING}")
_ALL = f"SELECT name, paused, {_READY}, {_DELAYED}, {_DEAD}, {_PENDING} FROM dibs_queues"
_NAMED = f"{_ALL} WHERE name IN (SELECT value FROM json_each(:names))"
_RUNNING = f"SELECT queue, count(*) FROM dibs_jobs WHERE state = {RUNNING} GROUP BY queue"


def queues(session: Session, *, prefix: str, only: Collection[str] | None = None) -> list[QueueInfo]:
    """Return the queues whose name begins with `prefix`, without it. `only` selects some, by their stored names."""
    connection = session.connection
    wanted = {"now": session.jobs.now(), "names": json.dumps(list(only or ()))}
    # Both are started before the first is read, so they take one round trip.
    cursors = connection.execute(_ALL if only is None else _NAMED, wanted), connection.execute(_RUNNING)
    found, running = sorted(cursors[0]), dict(cursors[1].fetchall())
    consumers = _count_consumers(session, {name for name, *_ in found})
    return [
        QueueInfo(
            name=name.removeprefix(prefix),
            ready=ready,
            running=running.get(name, 0),
            delayed=delayed,
            dead=dead,
            pending=pending,
            consumers=consumers[name],
            is_paused=bool(paused),
        )
        for name, paused, ready, delayed, dead, pending in found
        if name.startswith(prefix)
    ]


def _count_consumers(session: Session, names: set[str]) -> Counter[str]:
    """Count the live workers of these queues. A dead one keeps its row until it is recovered."""
    consumers: Counter[str] = Counter()
    for worker in workers.read_all(session.connection):
        served = names.intersection(json.loads(worker.queues))
        if served and session.is_alive(worker):
            consumers.update(served)
    return consumers
