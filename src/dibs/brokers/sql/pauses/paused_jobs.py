"""Keeps the jobs of paused tasks from starting. `pause_table.py` explains how such a job is stored.

The command that pauses a task delays its ready jobs in batches. A worker does that for the jobs that become ready
later, when its claim meets them.
"""

import time
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial

from dibs.brokers.sql.admin.dead_letters import BATCH
from dibs.brokers.sql.app_scope import AppScope
from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.sql.failover import repeatable
from dibs.brokers.sql.pauses import pause_table
from dibs.brokers.sql.transitions import transaction
from dibs.brokers.tables import occupied
from dibs.model.message import Delivery, now_ms
from dibs.model.pauses import PausedTask, split_paused

#: Seconds between a worker's searches for delays to extend, and between two batches of them.
_EXTEND_EVERY, _BATCH_EVERY = 60.0, 0.1


@repeatable
def set_pause(engine: Engine, app_scope: AppScope, task: str, pause: PausedTask | None) -> None:
    """Store a task's pause, or end it with None. Then apply that to the task's waiting jobs."""
    prefix = app_scope.prefix
    with engine.session() as session:
        connection, jobs = session.connection, session.jobs
        with transaction(session, prefix) as changing:
            changing.set_pause(task, pause)
        with session.read():
            hidden = app_scope.foreign_queues(connection)
            queues = occupied.read(connection, occupied.WITH_WAITING, prefix=prefix, hidden=hidden)
            find = partial(pause_table.find_jobs, connection, queues=queues, tasks=[task], now=jobs.now())
            ids = find("paused")[task] + (find("ready")[task] if pause else [])
    for first in range(0, len(ids), BATCH):
        with engine.session() as session, transaction(session, prefix, size=BATCH * 256) as changing:
            changing.apply_pauses({task: ids[first : first + BATCH]})


class PausedJobs:
    """A worker's part in a pause. `queues` has its queues, with the namespace `prefix`."""

    def __init__(self, session: Session, queues: Collection[str], prefix: str) -> None:
        self._session = session
        self._queues = queues
        self._prefix = prefix
        self._next_extension = 0.0

    def delay(self, claimed: Sequence[Delivery]) -> list[Delivery]:
        """Delay the claimed jobs of paused tasks, and the next ones in their queues. Return the rest."""
        session, prefix = self._session, self._prefix
        with session.read():
            paused = pause_table.read(session.connection, prefix, session.jobs.skew)
        free, stopped = split_paused(claimed, paused, now_ms())
        if stopped:
            queues = {prefix + delivery.message.queue for delivery, _ in stopped}
            with session.read():
                found = pause_table.find_jobs(
                    session.connection, "ready", queues, paused, now=session.jobs.now(), most=BATCH
                )
            ids = defaultdict[str, list[str]](list, found)
            for delivery, pause in stopped:
                ids[pause.task].append(delivery.message.id)
            with transaction(session, prefix, size=_size(ids)) as changing:
                changing.requeue_orphans([delivery.receipt for delivery, _ in stopped])
                changing.apply_pauses(ids)
        return free

    def maintain(self) -> None:
        """If it is time, extend a batch of the delays that are half over, and delete the pauses that have ended."""
        if time.monotonic() < self._next_extension:
            return
        self._next_extension = time.monotonic() + _EXTEND_EVERY
        session, connection, now = self._session, self._session.connection, self._session.jobs.now()
        half = round(pause_table.LONGEST_DELAY * 500)
        with session.read():
            paused = pause_table.read(connection, self._prefix, session.jobs.skew).values()
            lasting = [pause.task for pause in paused if pause.until is None or pause.until > now_ms() + half]
            queues = self._queues if lasting else ()
            ids = pause_table.find_jobs(connection, "paused", queues, lasting, now=now, until=now + half, most=BATCH)
            has_ended = pause_table.has_ended(connection, now)
        if ids or has_ended:
            with transaction(session, self._prefix, size=_size(ids)) as changing:
                changing.apply_pauses(ids)
                pause_table.prune(connection, now)
            self._next_extension = time.monotonic() + _BATCH_EVERY


def _size(ids: Mapping[str, Sequence[str]]) -> int:
    return 256 * sum(map(len, ids.values()))
