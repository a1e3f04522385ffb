"""What each queue holds, and purging it."""

from __future__ import annotations

import json
import sqlite3
from collections import Counter

from dibs.brokers.contract import PurgeState, QueueInfo
from dibs.brokers.sqlite.dead import BATCH
from dibs.brokers.sqlite.gate import parking
from dibs.brokers.sqlite.liveness import Liveness, Worker, examine
from dibs.brokers.sqlite.results import Waiters
from dibs.brokers.sqlite.space import deleting
from dibs.brokers.sqlite.store import Store
from dibs.brokers.tables import pruning
from dibs.brokers.tables.queries import PARKED
from dibs.model.message import now_ms

#: The index ranges of the ready and of the delayed jobs. A parked job that is due counts as ready.
WAITING: dict[PurgeState, tuple[str, ...]] = {
    "ready": ("state = 0", f"state = 1 AND due BETWEEN {PARKED} AND {PARKED} + :now"),
    "delayed": ("state = 1 AND due IS NULL", f"state = 1 AND due < {PARKED}", f"state = 1 AND due > {PARKED} + :now"),
}

NAMES = "SELECT name, paused FROM dibs_queues ORDER BY name"
# Each is served by its state's own index alone, but for the few that are running. Queue by queue, as grouping takes
# nearly twice as long.
_COUNT = "(SELECT count(*) FROM dibs_jobs WHERE {} AND queue = name)"
_READY = f"SELECT name, {' + '.join(map(_COUNT.format, WAITING['ready']))} FROM dibs_queues"  # noqa: S608 -- of constants
_DELAYED = f"SELECT name, {' + '.join(map(_COUNT.format, WAITING['delayed']))} FROM dibs_queues"  # noqa: S608
_RUNNING = "SELECT queue, count(*) FROM dibs_jobs WHERE state = 2 GROUP BY queue"
_DEAD = "SELECT name, (SELECT count(*) FROM dibs_jobs WHERE state = 3 AND queue = name) FROM dibs_queues"
WORKERS = "SELECT id, host, pid, boot, lock, queues, slot FROM dibs_workers"

_PURGE = {
    state: f"""
        DELETE FROM dibs_jobs WHERE seq IN (
            {" UNION ALL ".join(f"SELECT seq FROM dibs_jobs WHERE {part} AND queue = :queue" for part in parts)}
            LIMIT :most)
        RETURNING seq, id"""  # noqa: S608
    for state, parts in WAITING.items()
}


def queues(store: Store, connection: sqlite3.Connection, *, prefix: str) -> list[QueueInfo]:
    """Return all queues whose name begins with `prefix`, without it."""
    names = [(name, paused) for name, paused in connection.execute(NAMES) if name.startswith(prefix)]
    now = {"now": now_ms()}
    ready, delayed, running, dead = (
        dict(connection.execute(statement, now).fetchall()) for statement in (_READY, _DELAYED, _RUNNING, _DEAD)
    )
    consumers = _count_consumers(store, connection)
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
        for name, paused in names
    ]


def purge(store: Store, connection: sqlite3.Connection, waiters: Waiters, queue: str, state: PurgeState) -> int:
    """Delete all messages of `queue` in that state; returns how many."""

    def delete(most: int) -> tuple[int, int]:
        with store.write(connection, size=most * 512):
            values = {"queue": queue, "now": now_ms(), "most": most}
            deleted = dict(connection.execute(_PURGE[state], values).fetchall())
            parking.unindex(connection, list(deleted))
            pruning.forget(connection, deleted.values())
        waiters.wake(deleted.values())
        return len(deleted), most

    count, most = 0, BATCH
    while True:
        deleted, most = deleting(connection, delete, min(2 * most, BATCH))
        count += deleted
        if deleted < most:
            return count


def _count_consumers(store: Store, connection: sqlite3.Connection) -> Counter[str]:
    """Count the workers of each queue. One that died has a row until others take over, and is not counted."""
    counted: Counter[str] = Counter()
    for worker in (Worker(*row) for row in connection.execute(WORKERS).fetchall()):
        with examine(store.directory, worker) as standing:
            if standing is not Liveness.DEAD:
                counted.update(json.loads(worker.queues))
    return counted
