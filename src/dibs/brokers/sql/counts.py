"""Counts the jobs and workers of each queue."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection

from dibs.brokers.contract import QueueInfo
from dibs.brokers.sql import workers
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.job_table import WAITING

# Each is served by its state's index alone, except for the few running jobs. They count queue by queue, because
# grouping takes nearly twice as long.
_COUNT = "(SELECT count(*) FROM dibs_jobs WHERE {} AND queue = name)"
_READY, _DELAYED = (" + ".join(map(_COUNT.format, WAITING[state])) for state in ("ready", "delayed"))
_ALL = f"SELECT name, paused, {_READY}, {_DELAYED}, {_COUNT.format('state = 3')} FROM dibs_queues"  # noqa: S608 -- of constants
_NAMED = f"{_ALL} WHERE name IN (SELECT value FROM json_each(:names))"  # noqa: S608
_RUNNING = "SELECT queue, count(*) FROM dibs_jobs WHERE state = 2 GROUP BY queue"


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
            consumers=consumers[name],
            is_paused=bool(paused),
        )
        for name, paused, ready, delayed, dead in found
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
