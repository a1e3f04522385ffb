"""The SQL broker: the queues of one database. `dibs.brokers.contract.Broker` states the contract.

It declares queues and enqueues by itself. `consumer/` has the worker's half, and `admin/` the operator's.
"""

import json
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from itertools import islice
from typing import Literal

from dibs.brokers.contract import (
    CancelAnswer,
    Capabilities,
    Consumer,
    Merged,
    PurgeState,
    Queue,
    QueueInfo,
    UnattendedJob,
    ignore_batch,
)
from dibs.brokers.sql import queue_list
from dibs.brokers.sql.app_scope import CLAIM, AppScope
from dibs.brokers.sql.engine import Engine
from dibs.brokers.sql.failover import repeatable
from dibs.brokers.sql.rows import NewJobs
from dibs.model.message import Message
from dibs.model.names import is_family
from dibs.model.selection import EVERY, Selection
from dibs.outcome import Cause, DeadLetter
from dibs.process.lazy_property import LazyProperty
lazy from dibs.brokers.sql.admin.admin import SqlAdmin
lazy from dibs.brokers.sql.admin.moving import SqlSink, SqlSource
lazy from dibs.brokers.sql.flows.report import SqlFlows
lazy from dibs.brokers.sql.gate.report import SqlGate
lazy from dibs.brokers.sql.ledger.ledger import SqlLedger
lazy from dibs.brokers.sql.schedules.store import SqlSchedules
lazy from dibs.ledger.audit import AuditRecord
lazy from dibs.model.diagnostics import Diagnostics
lazy from dibs.model.pauses import PausedTask

# Served by the primary key.
_EXISTING = "SELECT name FROM dibs_queues WHERE name IN (SELECT value FROM json_each(?))"


class SqlBroker:
    """See `Broker`. Thread-safe. It opens nothing before its first use. Job ids are unique per database.

    Args:
        engine: the database. The broker closes it.
        namespace: put before every queue's name, with a dot.
        own_queues: see `AppScope`.
    """

    def __init__(self, engine: Engine, *, namespace: str = "", own_queues: Collection[str] | None = None) -> None:
        self._engine = engine
        self._body_bytes = engine.capabilities.body_bytes
        self._prefix = f"{namespace}." if namespace else ""
        self._app_scope = AppScope(self._prefix, own_queues)
        #: The queues that `declare` could not store, as inside the application's transaction. They count as empty.
        self._unstored: frozenset[str] = frozenset()

    @property
    def capabilities(self) -> Capabilities:
        return self._engine.capabilities

    @property
    def location(self) -> str:
        return self._engine.location

    @repeatable
    def declare(self, queues: Sequence[Queue]) -> None:
        names = [queue.name for queue in queues]
        self._app_scope.add(names)
        names = [name for name in names if not is_family(name)]
        stored = {self._prefix + name for name in names}
        if self._engine.is_interrupted():
            jobs = NewJobs((), self._prefix)
            jobs.queues = stored
            self._engine.send(jobs)
            return
        with self._engine.session(checks_deadlock=True) as session:
            with session.read():
                existing = session.connection.execute(_EXISTING, (json.dumps(list(stored)),))
                missing = stored.difference(name for (name,) in existing)
                claims = self._app_scope.missing_claims(session.connection, names)
            if missing or claims:
                self._unstored |= {name.removeprefix(self._prefix) for name in missing}
                session.refuse_deadlock()
                if not session.may_add_queues():
                    return
                with session.write():
                    queue_list.add(session.connection, missing)
                    session.connection.executemany(CLAIM, claims)
        self._unstored = self._unstored.difference(names)

    def send(self, messages: Sequence[Message]) -> Merged:
        if not messages:
            return None
        jobs = NewJobs(messages, self._prefix, self._body_bytes)
        self._engine.send(jobs)
        return jobs.merged or None

    def send_in(self, connection: object, messages: Sequence[Message]) -> Merged:
        jobs = NewJobs(messages, self._prefix, self._body_bytes)
        self._engine.send_in(connection, jobs)
        return jobs.merged or None

    def consume(self, queues: Sequence[str], *, limit: int) -> Consumer:
        del limit  # a job is claimed only when it is asked for
        stored = [self._prefix + name for name in dict.fromkeys(queues)]
        return self._engine.consume(stored, prefix=self._prefix)

    @property
    def ledger(self) -> SqlLedger:
        """The record of jobs, which is in the same tables."""
        return self._ledger

    def queues(self, names: Collection[str] = (), *, only: bool = False) -> list[QueueInfo]:
        return self._admin().queues(names, only=only)

    def cancel(self, ids: Collection[str]) -> dict[str, CancelAnswer]:
        return self._admin().cancel(ids)

    def retry(self, ids: Sequence[str]) -> list[str]:
        return self._admin().retry(ids)

    def purge(self, queue: str, *, state: PurgeState | Literal["all"], before: int | None = None) -> int:
        return self._admin().purge(queue, state=state, before=before)

    def dead(
        self, queue: str, selection: Selection = EVERY, *, limit: int, after: str | None = None
    ) -> list[DeadLetter]:
        return list(islice(self.each_dead(queue, selection, after=after), limit))

    def each_dead(
        self, queue: str, selection: Selection = EVERY, *, after: str | None = None
    ) -> Generator[DeadLetter]:
        yield from self._admin().dead_letters(queue).each(selection, after=after)

    def dead_causes(self, queue: str, selection: Selection = EVERY) -> Generator[Cause]:
        yield from self._admin().dead_letters(queue).causes(selection)

    def replay(
        self,
        queue: str,
        selection: Selection = EVERY,
        *,
        starts: Iterator[int] | None = None,
        forgets: Collection[str] = (),
    ) -> int:
        return self._admin().dead_letters(queue).replay(selection, starts, forgets)

    def drop(self, queue: str, selection: Selection, *, on_batch: Callable[[int], None] = ignore_batch) -> int:
        return self._admin().dead_letters(queue).drop(selection, on_batch)

    def claim_dead_scan(self, queue: str, rest: float) -> bool:
        """Always True: the index is ordered by the time of death, so a drop by age reads no younger letter."""
        del queue, rest
        return True

    def pause(self, queue: str) -> None:
        self._admin().pause(queue)

    def resume(self, queue: str) -> None:
        self._admin().resume(queue)

    def pause_task(self, pause: PausedTask) -> None:
        self._admin().pause_task(pause)

    def resume_task(self, task: str) -> None:
        self._admin().resume_task(task)

    def unattended_jobs(self, queues: Collection[str]) -> list[UnattendedJob]:
        return self._admin().unattended_jobs(queues)

    def paused_tasks(self) -> list[PausedTask]:
        return self._admin().paused_tasks()

    def record_action(self, record: AuditRecord) -> None:
        self._admin().record_action(record)

    @property
    def gate(self) -> SqlGate:
        return self._admin().gate

    @property
    def flows(self) -> SqlFlows:
        return SqlFlows(self._engine, self._prefix, has_app=self._app_scope.has_app)

    @property
    def schedules(self) -> SqlSchedules:
        return self._admin().schedules

    def examine(self, queues: Sequence[Queue] = (), *, is_deep: bool = False) -> Diagnostics:
        del queues  # a database can list its queues
        return self._admin().examine(is_deep=is_deep)

    def check_storage(self) -> None:
        self._engine.check_storage()

    def source(self) -> SqlSource:
        return self._admin().source()

    def sink(self) -> SqlSink:
        return self._admin().sink()

    def close(self) -> None:
        """Close the consumers and the connections. The next call connects again. Safe to call twice."""
        self._engine.close()

    @LazyProperty
    def _ledger(self) -> SqlLedger:
        return SqlLedger(self._engine, self._app_scope)

    def _admin(self) -> SqlAdmin:
        return SqlAdmin(self._engine, self._app_scope, lambda: self._unstored)
