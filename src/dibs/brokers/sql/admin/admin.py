"""The operator's half of the SQL broker. `SqlBroker` loads it at first use, because a producer does not need it."""
# ruff: noqa: S608 -- built from constants

import json
from bisect import insort
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Literal

from msgspec.structs import replace

from dibs.brokers.contract import CancelAnswer, PurgeState, QueueInfo, UnattendedJob
from dibs.brokers.sql import queue_list, workers
from dibs.brokers.sql.app_scope import AppScope
from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.sql.failover import at_most_once, repeatable
from dibs.brokers.sql.pauses import pause_table
from dibs.brokers.tables import queries
from dibs.brokers.tables.states import DEAD, PENDING, RUNNING, WAITING
from dibs.errors import BrokerError, UnknownQueue
from dibs.ledger.audit import AuditRecord
from dibs.model.message import now_ms
from dibs.model.pauses import PausedTask
from dibs.text.commands import command
from dibs.text.spelling import nearest
lazy from dibs.brokers.sql import cancel_requests
lazy from dibs.brokers.sql.admin.dead_letters import BATCH, LAST_SEQ, DeadLetters, write_batch
lazy from dibs.brokers.sql.admin.moving import SqlSink, SqlSource
lazy from dibs.brokers.sql.flows.canceller import complete_cancels
lazy from dibs.brokers.sql.gate import merges
lazy from dibs.brokers.sql.gate.report import SqlGate
lazy from dibs.brokers.sql.job_table import Cutoff
lazy from dibs.brokers.sql.pauses.paused_jobs import set_pause
lazy from dibs.brokers.sql.reconciling import passes
lazy from dibs.brokers.sql.schedules.store import SqlSchedules
lazy from dibs.brokers.sql.transitions import transaction
lazy from dibs.brokers.tables.ledger import audit
lazy from dibs.model.diagnostics import Diagnostics

# Served by the primary key.
_EXISTS = "SELECT 1 FROM dibs_queues WHERE name = ?"
_PAUSE = "INSERT INTO dibs_queues (name, is_paused) VALUES (?, 1) ON CONFLICT (name) DO UPDATE SET is_paused = 1"
_RESUME = "UPDATE dibs_queues SET is_paused = 0 WHERE name = ? AND is_paused = 1"

# Each count is served by its state's index alone, except for the few running jobs. They go queue by queue, because
# grouping takes nearly twice as long.
_COUNT = "(SELECT count(*) FROM dibs_jobs WHERE {} AND queue = name)"
_READY, _DELAYED = (" + ".join(map(_COUNT.format, WAITING[state])) for state in ("ready", "delayed"))
_DEAD = _COUNT.format(f"state = {DEAD}")
_PENDING = _COUNT.format(f"state = {PENDING}")
_ALL_QUEUES = f"SELECT name, is_paused, {_READY}, {_DELAYED}, {_DEAD}, {_PENDING} FROM dibs_queues"
_NAMED_QUEUES = f"{_ALL_QUEUES} WHERE name IN (SELECT value FROM json_each(:names))"
_RUNNING = f"SELECT queue, count(*) FROM dibs_jobs WHERE state = {RUNNING} GROUP BY queue"
# Served by dibs_running: one worker's receipts are a range.
_HELD = f"SELECT id, queue FROM dibs_jobs WHERE state = {RUNNING} AND receipt BETWEEN ? AND ?"


class SqlAdmin:
    """Implements the methods of `Broker` that have the same names. Thread-safe.

    Args:
        engine, app_scope: those of the broker.
        unstored: returns the queues that are declared but not stored. They count as empty.
    """

    def __init__(self, engine: Engine, app_scope: AppScope, unstored: Callable[[], frozenset[str]]) -> None:
        self._engine = engine
        self._app_scope = app_scope
        self._prefix = app_scope.prefix
        self._unstored = unstored

    @repeatable
    def queues(self, names: Collection[str] = (), *, only: bool = False) -> list[QueueInfo]:
        """Return the app's queues and the existing ones among `names`, by name. See `Broker.queues`."""
        with self._engine.session() as session, session.read():
            session.check()  # a program that only reads would otherwise keep using a removed database
            now = now_ms() + self._engine.skew
            if only:
                return _count_queues(session, now, prefix=self._prefix, only=[self._prefix + name for name in names])
            queue_list.complete(session)
            hidden = self._app_scope.foreign_queues(session.connection, names)
            found = _count_queues(session, now, prefix=self._prefix)
        for name in self._unstored().difference(info.name for info in found):
            empty = QueueInfo(name=name, ready=0, running=0, delayed=0, dead=0, pending=0, consumers=0)
            insort(found, empty, key=lambda info: info.name)
        return [info for info in found if self._prefix + info.name not in hidden]

    @repeatable
    def unattended_jobs(self, queues: Collection[str]) -> list[UnattendedJob]:
        stored = {self._prefix + queue: queue for queue in queues}
        with self._engine.session() as session, session.read():
            connection = session.connection
            listed = workers.read_all(connection)
            serving = [worker for worker in listed if not stored.keys().isdisjoint(json.loads(worker.queues))]
            silent = sorted(set(serving).difference(session.find_alive(serving)))
            held = [connection.execute(_HELD, workers.receipts_of(worker.id)) for worker in silent]
            return [
                UnattendedJob(job, stored[queue], worker.name)
                for worker, jobs in zip(silent, held, strict=True)
                for job, queue in jobs.fetchall()
                if queue in stored
            ]

    def dead_letters(self, queue: str) -> DeadLetters:
        self._check(queue)
        return DeadLetters(self._engine, queue, prefix=self._prefix)

    def purge(self, queue: str, *, state: PurgeState | Literal["all"], before: int | None = None) -> int:
        """Delete the messages of `queue` in that state, in batches, so that other writers are not blocked."""
        stored = self._check(queue)
        cutoff = self._read_cutoff() if before is None else Cutoff(before - now_ms() + self._engine.now(), 0)
        backlogs: set[str] = set()

        def delete_batch(state: PurgeState, session: Session, most: int) -> tuple[int, int]:
            with transaction(session, self._prefix, size=most * 512) as changing:
                purged = changing.purge(stored, state, most, cutoff)
            backlogs.update(changing.changes.cancel_backlogs)
            return purged, most

        def delete(state: PurgeState) -> int:
            count, deleted, most = 0, BATCH, BATCH
            while deleted == most:
                deleted, most = write_batch(self._engine, partial(delete_batch, state), min(2 * most, BATCH))
                count += deleted
            return count

        if state == "all":
            total = 0
            # Pending jobs count as delayed. They go first, or the purge of their inputs would cancel or release them.
            # A ready job that fails meanwhile is delayed in the next round.
            while count := delete("delayed") + delete("ready"):
                total += count
        else:
            total = delete(state)
        if total:
            with self._engine.session() as session:
                session.erase_deleted()
        complete_cancels(self._engine, backlogs)
        return total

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
        set_pause(self._engine, self._app_scope, pause.task, pause)

    def resume_task(self, task: str) -> None:
        set_pause(self._engine, self._app_scope, task, None)

    @repeatable
    def paused_tasks(self) -> list[PausedTask]:
        with self._engine.session() as session, session.read():
            return list(pause_table.read(session.connection, self._prefix, self._engine.skew).values())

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
                jobs = self._app_scope.own_jobs(session.connection, merges.resolve(session.connection, left[:most]))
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
        with self._engine.session() as session, session.write():
            prefix = self._app_scope.prefix_of(session.connection, record.targets)
            audit.store(session.connection, [record], prefix=prefix)

    @property
    def gate(self) -> SqlGate:
        return SqlGate(self._engine, self._app_scope)

    @property
    def schedules(self) -> SqlSchedules:
        return SqlSchedules(self._engine, prefix=self._prefix)

    def examine(self, *, is_deep: bool) -> Diagnostics:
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

    def source(self) -> SqlSource:
        return SqlSource(self._engine, self.queues, prefix=self._prefix)

    def sink(self) -> SqlSink:
        return SqlSink(self._engine, prefix=self._prefix)

    @repeatable
    def _read_cutoff(self) -> Cutoff:
        with self._engine.session() as session, session.read():
            (seq,) = session.connection.execute(LAST_SEQ).fetchone()
        return Cutoff(self._engine.now(), seq)

    @repeatable
    def _complete_queues(self) -> None:
        with self._engine.session() as session:
            queue_list.complete(session)

    @repeatable
    def _find_pending(self, ids: Collection[str]) -> Collection[str]:
        with self._engine.session() as session, session.read():
            return cancel_requests.find_pending(session.connection, ids)

    @repeatable
    def _check(self, queue: str) -> str:
        """Return the queue's stored name, or raise `UnknownQueue`."""
        with self._engine.session() as session, session.read():
            stored, connection = self._prefix + queue, session.connection
            is_listed = queue in self._unstored() or connection.execute(_EXISTS, (stored,)).fetchone() is not None
            if not is_listed and stored not in queue_list.complete(session):
                hidden = self._app_scope.foreign_queues(connection)
                names = queries.queues(connection, prefix=self._prefix, hidden=hidden)
                close = " or ".join(map(repr, nearest(queue, names)))
                advice = f"Did you mean {close}?" if close else f"List the queues with: {command('queues')}"
                raise UnknownQueue(f"There is no queue {queue!r} in {self._engine.location}. {advice}")
        return stored


def _count_queues(session: Session, now: int, *, prefix: str, only: Collection[str] | None = None) -> list[QueueInfo]:
    """Return the queues whose name begins with `prefix`, without it. `only` selects some, by their stored names."""
    connection = session.connection
    wanted = {"now": now, "names": json.dumps(list(only or ()))}
    # Both are started before the first is read, so they take one round trip.
    cursors = connection.execute(_ALL_QUEUES if only is None else _NAMED_QUEUES, wanted), connection.execute(_RUNNING)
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
    served = {each: names.intersection(json.loads(each.queues)) for each in workers.read_all(session.connection)}
    alive = session.find_alive([worker for worker in served if served[worker]])
    return Counter(queue for worker in alive for queue in served[worker])
