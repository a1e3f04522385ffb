"""The SQL broker: the queues of one database. `dibs.brokers.contract.Broker` states the contract."""

from __future__ import annotations

import json
from bisect import insort
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Literal

from msgspec.structs import replace

from dibs.brokers.contract import (
    CancelAnswer,
    Capabilities,
    Consumer,
    Merged,
    PurgeState,
    Queue,
    QueueInfo,
    ignore_batch,
)
from dibs.brokers.sql import cancel_requests, queue_list
from dibs.brokers.sql.admin import counts
from dibs.brokers.sql.admin.dead_letters import BATCH, DeadLetters, write_batch
from dibs.brokers.sql.admin.moving import SqlSink, SqlSource
from dibs.brokers.sql.admin.purging import purge
from dibs.brokers.sql.app_scope import CLAIM, Ownership
from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.sql.failover import at_most_once, repeatable
from dibs.brokers.sql.flows.canceller import complete_cancels
from dibs.brokers.sql.gate import merges
from dibs.brokers.sql.gate.report import SqlGate
from dibs.brokers.sql.ledger.ledger import SqlLedger
from dibs.brokers.sql.pauses import pause_table
from dibs.brokers.sql.pauses.paused_jobs import set_pause
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sql.schedules.store import SqlSchedules
from dibs.brokers.sql.transitions import transaction
from dibs.brokers.tables import queries
from dibs.errors import BrokerError, UnknownQueue
from dibs.model.diagnostics import Diagnostics
from dibs.model.message import Message
from dibs.model.names import is_family
from dibs.model.pauses import PausedTask
from dibs.model.selection import EVERY, Selection
from dibs.outcome import Cause, DeadLetter
from dibs.text.commands import command
from dibs.text.spelling import nearest

if TYPE_CHECKING:
    from dibs.brokers.sql.flows.report import SqlFlows
    from dibs.ledger.audit import AuditRecord

# Served by the primary key.
_EXISTS = "SELECT 1 FROM dibs_queues WHERE name = ?"
_EXISTING = "SELECT name FROM dibs_queues WHERE name IN (SELECT value FROM json_each(?))"
_PAUSE = "INSERT INTO dibs_queues (name, paused) VALUES (?, 1) ON CONFLICT (name) DO UPDATE SET paused = 1"
_RESUME = "UPDATE dibs_queues SET paused = 0 WHERE name = ? AND paused = 1"


class SqlBroker:
    """Thread-safe. It opens nothing before its first use. Job ids are unique per database.

    Args:
        engine: the database. The broker closes it.
        namespace: put before every queue's name, with a dot.
        own_queues: see `Ownership`.
    """

    def __init__(self, engine: Engine, *, namespace: str = "", own_queues: Collection[str] | None = None) -> None:
        self._engine = engine
        self._body_bytes = engine.capabilities.body_bytes
        self._prefix = f"{namespace}." if namespace else ""
        self._ownership = Ownership(self._prefix, own_queues)
        self._ledger = SqlLedger(engine, self._ownership)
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
        """Create the missing queues."""
        names = [queue.name for queue in queues]
        self._ownership.add(names)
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
                claims = self._ownership.missing_claims(session.connection, names)
            if missing or claims:
                self._unstored |= {name.removeprefix(self._prefix) for name in missing}
                session.refuse_deadlock(is_thorough=True)
                if not session.may_add_queues():
                    return
                with transaction(session) as changing:
                    changing.add_queues(missing)
                    session.connection.executemany(CLAIM, claims)
        self._unstored = self._unstored.difference(names)

    def send(self, messages: Sequence[Message]) -> Merged:
        """Store all messages or none. See `Broker.send`."""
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

    @repeatable
    def queues(self, names: Collection[str] = (), *, only: bool = False) -> list[QueueInfo]:
        """Return the app's queues and the existing ones among `names`, by name. See `Broker.queues`."""
        with self._engine.session() as session, session.read():
            session.check()  # a program that only reads would otherwise keep using a removed database
            if only:
                return counts.queues(session, prefix=self._prefix, only=[self._prefix + name for name in names])
            queue_list.complete(session)
            hidden = self._ownership.foreign_queues(session.connection, names)
            found = counts.queues(session, prefix=self._prefix)
        for name in self._unstored.difference(info.name for info in found):
            empty = QueueInfo(name=name, ready=0, running=0, delayed=0, dead=0, pending=0, consumers=0)
            insort(found, empty, key=lambda info: info.name)
        return [info for info in found if self._prefix + info.name not in hidden]

    def dead(
        self, queue: str, selection: Selection = EVERY, *, limit: int, after: str | None = None
    ) -> list[DeadLetter]:
        """Return one page of dead letters."""
        return list(islice(self.each_dead(queue, selection, after=after), limit))

    def each_dead(
        self, queue: str, selection: Selection = EVERY, *, after: str | None = None
    ) -> Generator[DeadLetter]:
        """Yield dead letters of `queue`, oldest first."""
        yield from self._dead_letters(queue).each(selection, after=after)

    def dead_causes(self, queue: str, selection: Selection = EVERY) -> Generator[Cause]:
        yield from self._dead_letters(queue).causes(selection)

    def replay(self, queue: str, selection: Selection = EVERY, *, starts: Iterator[int] | None = None) -> int:
        """Put dead letters back into `queue`, with the same id and attempt 1."""
        return self._dead_letters(queue).replay(selection, starts)

    def drop(self, queue: str, selection: Selection, *, on_batch: Callable[[int], None] = ignore_batch) -> int:
        """Delete dead letters."""
        return self._dead_letters(queue).drop(selection, on_batch)

    def claim_dead_scan(self, queue: str, rest: float) -> bool:
        """Always True: the index is ordered by the time of death, so a drop by age reads no younger letter."""
        del queue, rest
        return True

    def purge(self, queue: str, *, state: PurgeState | Literal["all"], before: int | None = None) -> int:
        """Delete the messages of `queue` in that state, in batches. See `Broker.purge`."""
        return purge(self._engine, self._check(queue), state, before=before, prefix=self._prefix)

    @repeatable
    def pause(self, queue: str) -> None:
        with self._engine.session() as session, session.write():
            session.connection.execute(_PAUSE, (self._prefix + queue,))

    @repeatable
    def resume(self, queue: str) -> None:
        with self._engine.session() as session, transaction(session) as changing:
            session.connection.execute(_RESUME, (self._prefix + queue,))
            changing.wake([self._prefix + queue])

    def pause_task(self, pause: PausedTask) -> None:
        set_pause(self._engine, self._ownership, pause.task, pause)

    def resume_task(self, task: str) -> None:
        set_pause(self._engine, self._ownership, task, None)

    @repeatable
    def paused_tasks(self) -> list[PausedTask]:
        with self._engine.session() as session, session.read():
            return list(pause_table.read(session.connection, self._prefix, session.jobs.skew).values())

    @at_most_once
    def retry(self, ids: Sequence[str]) -> list[str]:
        if not ids:
            return []
        with self._engine.session() as session, transaction(session, self._prefix, size=len(ids) * 256) as changing:
            return changing.retry(ids)

    def cancel(self, ids: Collection[str]) -> dict[str, CancelAnswer]:
        """Cancel waiting jobs at once, and ask the workers to cancel running ones. See `Broker.cancel`."""
        answers: dict[str, CancelAnswer] = dict.fromkeys(ids, "unknown")
        left = list(answers)
        backlogs: set[str] = set()
        marked: dict[str, str] = {}

        def request(session: Session, most: int) -> int:
            with transaction(session, self._prefix, size=most * 512) as changing:
                jobs = self._ownership.own_jobs(session.connection, merges.resolve(session.connection, left[:most]))
                answered = changing.cancel(jobs)
            answers.update(answered)
            backlogs.update(changing.changes.cancel_backlogs)
            marked.update({given: job_id for given, job_id in jobs.items() if job_id in changing.changes.marked})
            return most

        most = BATCH
        while left:
            self._complete_queues()  # it would not find a queue by its cancelled jobs
            most = write_batch(self._engine, request, min(2 * most, BATCH, len(left)))
            del left[:most]
        complete_cancels(self._engine, backlogs)
        if marked:
            pending = self._find_pending(marked.values())
            answers.update({given: "requested" for given, job_id in marked.items() if job_id in pending})
        return answers

    @at_most_once
    def record_action(self, record: AuditRecord) -> None:
        from dibs.brokers.tables.ledger import audit  # noqa: PLC0415 -- only operators need it

        with self._engine.session() as session, session.write():
            prefix = self._ownership.prefix_of(session.connection, record.targets)
            audit.store(session.connection, [record], prefix=prefix)

    @property
    def ledger(self) -> SqlLedger:
        """The record of jobs, which is in the same tables."""
        return self._ledger

    @property
    def gate(self) -> SqlGate:
        """The unique and limited jobs."""
        return SqlGate(self._engine, self._ownership)

    @property
    def flows(self) -> SqlFlows:
        """The links between the jobs of flows."""
        from dibs.brokers.sql.flows.report import SqlFlows  # noqa: PLC0415 -- most programs have no flows

        return SqlFlows(self._engine, self._prefix, has_app=self._ownership.has_app)

    @property
    def schedules(self) -> SqlSchedules:
        """The stored schedules."""
        return SqlSchedules(self._engine, prefix=self._prefix)

    def examine(self, queues: Sequence[Queue] = (), *, is_deep: bool = False) -> Diagnostics:
        from dibs.brokers.sql.reconciling import passes  # noqa: PLC0415 -- producers do not need it

        del queues  # a database can list its queues
        diagnostics = self._engine.examine(is_deep=is_deep)
        if not diagnostics.has_workers:
            return diagnostics
        try:
            with self._engine.session() as session, session.read():
                return replace(diagnostics, unreconciled=passes.report(session, self._prefix))
        except BrokerError as error:
            return replace(
                diagnostics, not_asked=[*diagnostics.not_asked, f"whether waiting jobs follow the code: {error}"]
            )

    def check_storage(self) -> None:
        self._engine.check_storage()

    def source(self) -> SqlSource:
        """Return this broker as the source of a move."""
        return SqlSource(self._engine, self.queues, prefix=self._prefix)

    def sink(self) -> SqlSink:
        """Return this broker as the target of a move."""
        return SqlSink(self._engine, prefix=self._prefix)

    def close(self) -> None:
        """Close the consumers and the connections. The next call connects again. Safe to call twice."""
        self._engine.close()

    @repeatable
    def _complete_queues(self) -> None:
        with self._engine.session() as session:
            queue_list.complete(session)

    @repeatable
    def _find_pending(self, ids: Collection[str]) -> Collection[str]:
        with self._engine.session() as session, session.read():
            return cancel_requests.find_pending(session.connection, ids)

    def _dead_letters(self, queue: str) -> DeadLetters:
        self._check(queue)
        return DeadLetters(self._engine, queue, prefix=self._prefix)

    @repeatable
    def _check(self, queue: str) -> str:
        """Return the queue's stored name, or raise `UnknownQueue`."""
        with self._engine.session() as session, session.read():
            stored, connection = self._prefix + queue, session.connection
            is_listed = queue in self._unstored or connection.execute(_EXISTS, (stored,)).fetchone() is not None
            if not is_listed and stored not in queue_list.complete(session):
                hidden = self._ownership.foreign_queues(connection)
                names = queries.queues(connection, prefix=self._prefix, hidden=hidden)
                close = " or ".join(map(repr, nearest(queue, names)))
                advice = f"Did you mean {close}?" if close else f"List the queues with: {command('queues')}"
                raise UnknownQueue(f"There is no queue {queue!r} in {self.location}. {advice}")
        return stored
