"""The sessions of `memory://`. They all use the database's only connection.

A worker of several queues gets their jobs in one order, by priority and then by age. A test can therefore predict the
order of a drain.
"""
# ruff: noqa: S608 -- built from constants

import json
import math
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager

from dibs.brokers.memory.database import MemoryDatabase
from dibs.brokers.memory.notifier import MemoryNotifier, WorkerSignals
from dibs.brokers.sql import workers
from dibs.brokers.sql.changes import Changes
from dibs.brokers.sql.claimed_rows import Claim
from dibs.brokers.sql.consumer.consumer import SqlConsumer
from dibs.brokers.sql.engine import Session, WorkerSession
from dibs.brokers.sql.job_table import JobTable
from dibs.brokers.sql.transitions import transaction
from dibs.brokers.sqlite.tables.job_table import JOBS, SqliteJobTable
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import READY
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import Delivery, now_ms

# Served by dibs_ready, with one lookup per queue.
_NEXT_QUEUE = f"""
SELECT queue FROM dibs_jobs WHERE seq IN (
    SELECT (SELECT seq FROM dibs_jobs WHERE state = {READY} AND queue = value ORDER BY priority DESC, seq LIMIT 1)
    FROM json_each(?) WHERE NOT EXISTS (SELECT 1 FROM dibs_queues WHERE name = value AND is_paused = 1))
ORDER BY priority DESC, seq LIMIT 1
"""


class OrderedJobTable(SqliteJobTable):
    """Offers only the queue that has the next job among all of a worker's queues."""

    def __init__(self, queues: Sequence[str]) -> None:
        self._queues = json.dumps(list(queues)) if len(queues) > 1 else None

    def offer_all(self) -> None:
        """Let the consumer choose among the queues."""
        self._queues = None

    def promote(self, connection: Connection, queue: str, limit: int) -> None:  # noqa: ARG002
        """Make all due jobs ready, because any of them may be the next."""
        super().promote(connection, queue, sys.maxsize)

    def read_ready(self, connection: Connection, queue: str, limit: int) -> Claim:
        is_next = self._queues is None or connection.execute(_NEXT_QUEUE, (self._queues,)).fetchone() == (queue,)
        return super().read_ready(connection, queue, limit) if is_next else Claim(())


class MemoryConsumer(SqlConsumer):
    """See `SqlConsumer`. Unless its order is strict, it takes the jobs of all its queues by priority and age."""

    def __init__(
        self, database: MemoryDatabase, notifier: MemoryNotifier, queues: Sequence[str], *, prefix: str
    ) -> None:
        self._table = OrderedJobTable(queues)
        super().__init__(MemoryWorkerSession(database, notifier, queues, self._table), queues, prefix=prefix)

    def use_strict_order(self) -> None:
        super().use_strict_order()
        self._table.offer_all()


class MemorySession(Session):
    """See `Session`. Thread-safe."""

    def __init__(self, database: MemoryDatabase, notifier: MemoryNotifier, jobs: JobTable = JOBS) -> None:
        self._database = database
        self._notifier = notifier
        self._jobs = jobs

    @property
    def connection(self) -> Connection:
        return self._database.connection

    @property
    def jobs(self) -> JobTable:
        return self._jobs

    def read(self) -> AbstractContextManager[object]:
        return self._database.read()

    def write(self, *, size: int = 0, is_enqueue: bool = False) -> AbstractContextManager[object]:  # noqa: ARG002
        return self._database.write()

    def notify(self, changes: Changes) -> None:
        self._notifier.notify(changes)

    def find_alive(self, workers: Sequence[workers.Worker]) -> Sequence[workers.Worker]:
        """Return all: the database ends with the process of its workers."""
        return workers

    def read_statuses(self, workers: Sequence[workers.Worker]) -> Sequence[WorkerInfo | None]:
        mailboxes = (self._notifier.mailboxes.get(worker.id) for worker in workers)
        return [None if mailbox is None else mailbox.status for mailbox in mailboxes]


class MemoryWorkerSession(MemorySession, WorkerSession):
    """See `WorkerSession`. It always counts as idle, and is woken for all new work."""

    def __init__(
        self, database: MemoryDatabase, notifier: MemoryNotifier, queues: Sequence[str], jobs: JobTable | None = None
    ) -> None:
        super().__init__(database, notifier, jobs or OrderedJobTable(queues))
        self._has_several_queues = len(queues) > 1
        with transaction(self) as changing:
            changing.add_queues(queues)
            self.id, _ = workers.register(self.connection, queues, started=now_ms())
            self._mailbox = notifier.mailboxes[self.id] = WorkerSignals()
        self.is_open = True

    def fileno(self) -> int:
        return self._mailbox.waker.fileno()

    def timeout(self) -> float:
        """Return infinity: no worker can die unnoticed."""
        return math.inf

    def maintain(self) -> bool:
        with self._database.lock:
            self._mailbox.waker.clear()
            has_cancels, self._mailbox.has_cancels = self._mailbox.has_cancels, False
        return has_cancels

    def set_idle(self, *, is_idle: bool) -> None:
        """Do nothing."""

    def is_idle(self) -> bool:
        """Return True."""
        return True

    def publish_status(self, status: WorkerInfo) -> None:
        self._mailbox.status = status

    def claim(self, write: Callable[[int, bool], Sequence[Delivery]], limit: int) -> Sequence[Delivery]:
        """See `WorkerSession.claim`. The jobs of several queues are claimed one by one, which keeps their order."""
        if not self._has_several_queues:
            return super().claim(write, limit)
        claimed: list[Delivery] = []
        with self.read():
            while len(claimed) < limit and (more := super().claim(write, 1)):
                claimed += more
        return claimed

    def close(self) -> None:
        self.is_open = False
        with transaction(self) as changing:
            self._notifier.mailboxes.pop(self.id).waker.close()
            changing.leave(self.id)
