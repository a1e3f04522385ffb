"""Counts the jobs and workers of each queue."""

from __future__ import annotations

import json
from collections import Counter

from dibs.brokers.contract import QueueInfo
from dibs.brokers.sql import workers
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.job_table import WAITING

NAMES = "SELECT name, paused FROM dibs_queues ORDER BY name"
# Each is served by its state's index alone, except for the few running jobs. They count queue by queue, because
# grouping takes nearly twice as long.
_COUNT = "(SELECT count(*) FROM dibs_jobs WHERE {} AND queue = name)"
_READY = f"SELECT name, {' + '.join(map(_COUNT.format, WAITING['ready']))} FROM dibs_queues"  # noqa: S608 -- of constants
_DELAYED = f"SELECT name, {' + '.join(map(_COUNT.format, WAITING['delayed']))} FROM dibs_queues"  # noqa: S608
_RUNNING = "SELECT queue, count(*) FROM dibs_jobs WHERE state = 2 GROUP BY queue"
_DEAD = "SELECT name, (SELECT count(*) FROM dibs_jobs WHERE state = 3 AND queue = name) FROM dibs_queues"


def queues(session: Session, *, prefix: str) -> list[QueueInfo]:
    """Return all queues whose name begins with `prefix`, without it."""
    connection = session.connection
    now = {"now": session.jobs.now()}
    # All are started before the first is read, so they take one round trip.
    cursors = [connection.execute(statement, now) for statement in (NAMES, _READY, _DELAYED, _RUNNING, _DEAD)]
    names, ready, delayed, running, dead = (dict(cursor.fetchall()) for cursor in cursors)
    consumers = _count_consumers(session)
    return [
        QueueInfo(
            name=name.removeprefix(prefix),
            ready=ready[name],
            running=running.get(name, 0),
            delayed=delayed[name],
            dead=dead[name],
            consumers=consumers[name],
            is_paused=bool(paused),
        )
        for name, paused in names.items()
        if name.startswith(prefix)
    ]


def _count_consumers(session: Session) -> Counter[str]:
    """Count the live workers of each queue. A dead one keeps its row until it is recovered."""
    alive = filter(session.is_alive, workers.read_all(session.connection))
    return Counter(queue for worker in alive for queue in json.loads(worker.queues))
