"""A broker as code inside a framework's transaction sees it: writes wait for the commit, in their order.

A write is checked at the call where that is possible, and returns the answer that it would have now. Reads see the
waiting changes of schedules, but no other waiting write. What a request usually reads is read on the transaction's
connection if the broker can, because other transactions may hold all other connections of a pool.
"""

import functools
from collections.abc import Awaitable, Callable, Collection, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from contextvars import copy_context
from typing import Any, Literal, Protocol

from dibs.brokers.contract import (
    IN_TRANSACTION,
    READ_ON,
    Broker,
    CancelAnswer,
    Merged,
    PurgeState,
    QueueInfo,
    Reading,
    ignore_batch,
)
from dibs.client.guard import guarded
from dibs.errors import BrokerBusy, UnknownQueue, UsageError
from dibs.model.message import Message
from dibs.model.selection import EVERY, Selection
from dibs.schedules.changes import Change, Put, apply
from dibs.schedules.records import Record
from dibs.schedules.registrations import Registration
lazy from dibs.ledger.audit import AuditRecord, store_or_warn
lazy from dibs.model.pauses import PausedTask
lazy from dibs.outcome import DeadLetter


class FrameworkTransaction(Protocol):
    """The open transaction of one thread. A rollback, also to a savepoint, makes it forget its part."""

    def defer(self, write: Callable[[], object], name: str, *, changes: Sequence[Change] = ()) -> None:
        """Call `write` after the commit. It may apply `changes`; `name` is for the log."""
        ...

    def send(self, send: Callable[[object | None], object], ids: Collection[str]) -> None:
        """Call `send` to store these jobs: with None after the commit, or earlier with a connection to use."""
        ...

    def join(self, ids: Collection[str]) -> object | None:
        """Return the connection on which to store these jobs, or None if they must wait for the commit."""
        ...

    def lend(self) -> object | None:
        """Return the connection, if the jobs are in its database and the calling thread may use it."""
        ...

    def drivers(self) -> Sequence[object]:
        """Return the drivers' connections that have these transactions."""
        ...

    def has_job(self, job_id: str, /) -> bool:
        """Tell whether this transaction enqueues the job."""
        ...

    def changes(self) -> Iterable[Change]:
        """Return the waiting changes of schedules, oldest first."""
        ...


class FrameworkTransactions(Protocol):
    """The transactions of a framework."""

    def current(self) -> FrameworkTransaction | None:
        """Return the calling thread's open transaction."""
        ...

    def check_wait(self, job_id: str, /) -> None:
        """Raise `UnknownJob` if the job cannot start before the caller's transaction has committed."""
        ...

    async def acheck_wait(self, job_id: str, /) -> None:
        """Do as `check_wait` for the calling coroutine's transaction."""
        ...

    def in_thread[T](self, call: Callable[[], T], /) -> Awaitable[T]:
        """Make a blocking call on the thread that has the calling coroutine's transaction."""
        ...


class DeferredBroker:
    """See `Broker`. The methods that do not write are those of the real broker.

    Args:
        broker: the real broker.
        declared: returns it with the app's queues declared.
    """

    def __init__(self, broker: Broker, declared: Callable[[], Broker], transaction: FrameworkTransaction) -> None:
        self._broker = broker
        self._declared = declared
        self._transaction = transaction

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reader(), name)

    def send(self, messages: Sequence[Message]) -> Merged:
        """Store messages in the transaction, or after its commit."""
        ids = [message.id for message in messages]

        def send(connection: object | None) -> Merged:
            return (
                self._declared().send(messages) if connection is None else self._broker.send_in(connection, messages)
            )

        if (connection := self._transaction.join(ids)) is not None:
            return send(connection)
        self._transaction.send(send, ids)
        return None

    def cancel(self, ids: Collection[str]) -> dict[str, CancelAnswer]:
        """Cancel jobs after the commit. A waiting job may start before that, so the answer is never "cancelled"."""
        answers: dict[str, CancelAnswer] = dict.fromkeys(ids, "requested")
        stored = [job_id for job_id in answers if not self._transaction.has_job(job_id)]
        with suppress(BrokerBusy):
            for job_id in stored if self._broker.capabilities.is_ledger_exact else ():
                read = functools.partial(self._reader().ledger.job, job_id)
                if (job := _read_in(self._transaction, read, is_optional=True)) is None:
                    answers[job_id] = "unknown"
                elif job.status in {"done", "dead", "cancelled"}:
                    answers[job_id] = "over"
        if known := [job_id for job_id, answer in answers.items() if answer != "unknown"]:
            self._transaction.defer(lambda: self._declared().cancel(known), f"cancel {' '.join(known)}")
        return answers

    def replay(
        self,
        queue: str,
        selection: Selection = EVERY,
        *,
        starts: Iterator[int] | None = None,
        forgets: Collection[str] = (),
    ) -> int:
        """Requeue dead letters after the commit, and return the number that match now."""
        count = self._count_dead(queue, selection)
        self._transaction.defer(
            lambda: self._declared().replay(queue, selection, starts=starts, forgets=forgets), f"replay {queue}"
        )
        return count

    def drop(self, queue: str, selection: Selection, *, on_batch: Callable[[int], None] = ignore_batch) -> int:
        """Delete dead letters after the commit, and return the number that match now."""
        count = self._count_dead(queue, selection)
        self._transaction.defer(lambda: self._declared().drop(queue, selection, on_batch=on_batch), f"drop {queue}")
        return count

    def purge(self, queue: str, *, state: PurgeState | Literal["all"], before: int | None = None) -> int:
        """Delete jobs after the commit, and return the number that are in this state now."""
        info = next((info for info in self.queues([queue]) if info.name == queue), None)
        if info is None:
            raise UnknownQueue(f"There is no queue {queue!r} in {self._broker.location}.")
        count = {"ready": info.ready, "delayed": info.delayed, "all": info.ready + (info.delayed or 0)}[state]
        if count is None:
            return self._broker.purge(queue, state=state)  # a broker refuses to purge what it cannot count
        self._transaction.defer(lambda: self._declared().purge(queue, state=state, before=before), f"purge {queue}")
        return count

    def pause(self, queue: str) -> None:
        """Pause a queue after the commit."""
        self._transaction.defer(lambda: self._declared().pause(queue), f"pause {queue}")

    def resume(self, queue: str) -> None:
        """Resume a queue after the commit."""
        self._transaction.defer(lambda: self._declared().resume(queue), f"resume {queue}")

    def pause_task(self, pause: PausedTask) -> None:
        """Pause a task after the commit."""
        self._transaction.defer(lambda: self._declared().pause_task(pause), f"pause {pause.task}")

    def resume_task(self, task: str) -> None:
        """Resume a task after the commit."""
        self._transaction.defer(lambda: self._declared().resume_task(task), f"resume {task}")

    def retry(self, ids: Sequence[str]) -> list[str]:
        """End the delay of these delayed jobs after the commit, and return their ids."""
        if not self._broker.capabilities.counts_held:
            raise UsageError("RabbitMQ cannot promise to end a delay later. Call retry() outside the transaction.")
        self._transaction.defer(lambda: self._declared().retry(ids), f"retry {len(ids)} jobs")
        return list(ids)

    def record_action(self, record: AuditRecord) -> None:
        """Record an action after the commit, so that a rollback forgets both."""
        self._transaction.defer(lambda: store_or_warn(self._broker.record_action, record), f"audit {record.action}")

    def queues(self, names: Collection[str] = (), *, only: bool = False) -> list[QueueInfo]:
        return _read_in(self._transaction, functools.partial(self._reader().queues, names, only=only))

    def paused_tasks(self) -> list[PausedTask]:
        return _read_in(self._transaction, self._reader().paused_tasks)

    def each_dead(
        self, queue: str, selection: Selection = EVERY, *, after: str | None = None
    ) -> Generator[DeadLetter]:
        """Yield the dead letters that match now."""
        with closing(self._reader().each_dead(queue, selection, after=after)) as letters:
            yield from iter(lambda: _read_in(self._transaction, lambda: next(letters, None)), None)

    @property
    def flows(self) -> _Flows:
        """The reports on flows."""
        return _Flows(self._reader, self._transaction)

    @property
    def ledger(self) -> _Ledger:
        """The record of the jobs."""
        return _Ledger(self._reader, self._transaction)

    @property
    def gate(self) -> _Gate:
        """The unique and limited jobs."""
        return _Gate(self._reader, self._transaction)

    @property
    def schedules(self) -> _Schedules:
        """The stored schedules with the waiting changes."""
        return _Schedules(self._reader, self._transaction)

    def _reader(self) -> Broker:
        with suppress(BrokerBusy):  # declaring a new queue needs the lock that the transaction may hold
            return _read_in(self._transaction, self._declared)
        return self._broker

    def _count_dead(self, queue: str, selection: Selection) -> int:
        causes = self._reader().dead_causes(queue, selection)
        return _read_in(self._transaction, lambda: sum(1 for _ in causes))


@guarded
def _read_in[T](transaction: FrameworkTransaction, read: Callable[[], T], *, is_optional: bool = False) -> T:
    context = copy_context()
    context.run(IN_TRANSACTION.set, transaction.drivers())
    if (connection := transaction.lend()) is not None:
        context.run(READ_ON.set, Reading(connection, is_optional))
    return context.run(read)


def _reading_in[T](transaction: FrameworkTransaction, read: Callable[..., T]) -> Callable[..., T]:
    return lambda *values, **options: _read_in(transaction, functools.partial(read, *values, **options))


class _Ledger:
    _broker: Callable[[], Broker]
    _transaction: FrameworkTransaction

    def __init__(self, broker: Callable[[], Broker], transaction: FrameworkTransaction) -> None:
        vars(self).update(_broker=broker, _transaction=transaction)

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._broker().ledger, name)
        is_lent = name in {"status", "job", "find", "jobs", "unfinished", "workers"}
        return _reading_in(self._transaction, attribute) if is_lent else attribute

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._broker().ledger, name, value)


class _Part:
    def __init__(self, broker: Callable[[], Broker], transaction: FrameworkTransaction) -> None:
        self._broker = broker
        self._transaction = transaction


class _Flows(_Part):
    def __getattr__(self, name: str) -> Any:
        return _reading_in(self._transaction, getattr(self._broker().flows, name))


class _Gate(_Part):
    def __getattr__(self, name: str) -> Any:
        return _reading_in(self._transaction, getattr(self._broker().gate, name))

    def override(self, name: str, running: int | None) -> None:
        self._transaction.defer(lambda: self._broker().gate.override(name, running), f"limit {name}")

    def override_rate(self, name: str, rate: float | None, per: int | None = None) -> None:
        self._transaction.defer(lambda: self._broker().gate.override_rate(name, rate, per), f"limit {name}")

    def resume(self, name: str, key: str | None = None) -> int:
        limits = [limit for limit in self.report().limits if (limit.kind, limit.name) == ("limit", name)]
        self._transaction.defer(lambda: self._broker().gate.resume(name, key), f"resume limit {name}")
        if key is None:
            return sum(limit.paused_keys for limit in limits)
        return sum(each.label == key for limit in limits for each in limit.busiest if each.paused_until)


class _Schedules(_Part):
    def read(self, name: str | None = None) -> list[Record]:
        return list(self._table(name).values())

    def members(self) -> list[Registration]:
        return _read_in(self._transaction, self._broker().schedules.members)

    def change(self, changes: Sequence[Change]) -> None:
        names = {change.name for change in changes}
        if not all(isinstance(change, Put) for change in changes):  # `put` must stay cheap in a loop
            with suppress(BrokerBusy):  # the file cannot be opened before the commit
                table = {name: record for each in names for name, record in self._table(each).items()}
                for change in changes:
                    apply(table, change)
        write = functools.partial(self._store, changes)
        self._transaction.defer(write, f"schedule {' '.join(sorted(names))}", changes=changes)

    def _store(self, changes: Sequence[Change]) -> None:
        self._broker().schedules.change(changes)

    def _table(self, name: str | None) -> dict[str, Record]:
        stored = _read_in(self._transaction, functools.partial(self._broker().schedules.read, name))
        table = {record.name: record for record in stored}
        for change in self._transaction.changes():
            if name in {None, change.name}:
                with suppress(UsageError):  # the commit reports it
                    apply(table, change)
        return table
