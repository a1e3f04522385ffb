"""Makes dibs' writes part of Django's `atomic()` blocks, on all databases.

A waiting write has an ordinary `on_commit` callback in each transaction that is open at its call, and is made by the
last of them. So it keeps its place among the project's own callbacks, and any rollback drops it. Django skips the
callbacks after one that raises, although the data is committed. Those of dibs are then called here.
"""

import asyncio
import functools
import itertools
import logging
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary, ref

from asgiref.sync import SyncToAsync, sync_to_async
from django.apps import apps
from django.db import connections
from django.db.backends.signals import connection_created
from django.dispatch import receiver

from dibs import BrokerBusy, BrokerUnavailable, HandoverUncertain, UnknownJob, UsageError
from dibs.client.django_blocks import (
    CommitCallback,
    is_outside_application,
    on_commit,
    take_callbacks,
    watch_test_blocks,
)
from dibs.django.config import Config, is_test_run

log = logging.getLogger("dibs.producer")

#: The errors that come after a whole `handover_timeout`. Each further write would wait as long again.
_OUTAGES = (BrokerUnavailable, BrokerBusy, HandoverUncertain)
#: libpq's PQTRANS_INTRANS and PQTRANS_INERROR.
IN_TRANSACTION, IN_ERROR = 2, 3

#: The connections of the process, each with its thread. One that a coroutine has opened has none.
_threads: WeakKeyDictionary[Any, threading.Thread | None] = WeakKeyDictionary()
#: The connections of the event loop's thread, for a blocking call that another thread makes for it.
_LENT: ContextVar[Sequence[Any]] = ContextVar("dibs-django-lent", default=())


class AtomicBlocks:
    """The transactions that one app follows. See `FrameworkTransactions`."""

    def __init__(self, config: Callable[[], Config], is_shared: Callable[[], bool]) -> None:
        self._config = config
        self._is_shared = is_shared
        self.numbers = itertools.count()
        #: The jobs of the open transactions of all threads, by id.
        self.jobs: WeakValueDictionary[str, _Write] = WeakValueDictionary()
        for connection in connections.all(initialized_only=True) if apps.apps_ready else ():
            _note_connection(connection)

    def current(self) -> Transaction | None:
        """Return the caller's open transactions. That of a `TestCase` counts only if the jobs are stored in it."""
        blocks, store = [], None
        for connection in _atomic_connections():
            is_named = connection.alias == self._config().database
            if is_named and self._is_shared():
                blocks.append(store := self._block_of(connection))
            elif (is_named or self._config().waits) and not is_outside_application(connection):
                blocks.append(self._block_of(connection))
        return Transaction(self, blocks, store) if blocks else None

    def refuse_manual(self) -> None:
        """Raise `UsageError` in a transaction without `atomic()`, for which Django has no `on_commit`."""
        config = self._config()
        for each in connections.all(initialized_only=True):
            is_manual = not (each.autocommit or each.in_atomic_block) and has_transaction(each)
            if is_manual and (config.waits or each.alias == config.database):
                raise UsageError(
                    f"Database {each.alias!r} has an open transaction without autocommit, and this job would survive "
                    f"its rollback. Enqueue after the commit, or inside transaction.atomic(using={each.alias!r})."
                )

    def _block_of(self, connection: Any) -> _Block:
        if not hasattr(connection, "dibs_transactions"):
            connection.dibs_transactions = {}
            _follow_commits(connection)
        if self not in connection.dibs_transactions:
            connection.dibs_transactions[self] = _Block(connection)
        block: _Block = connection.dibs_transactions[self]
        return block

    def check_wait(self, job_id: str) -> None:
        if job_id in self.jobs and (transaction := self.current()) is not None and transaction.has_job(job_id):
            raise UnknownJob(
                f"Job {job_id} cannot start before this transaction has committed. Wait for it after the atomic() "
                "block. Under ATOMIC_REQUESTS, decorate the view with @transaction.non_atomic_requests.",
                id=job_id,
            )

    async def acheck_wait(self, job_id: str) -> None:
        if job_id in self.jobs:
            await self.in_thread(lambda: self.check_wait(job_id))

    async def in_thread(self, call: Callable[[], Any]) -> Any:
        """Make a blocking call. By default it runs on Django's synchronous thread only if that has a transaction."""
        lent = [each for each in _atomic_connections() if not is_outside_application(each)]
        if not lent and (self._config().database is not None or is_test_run() or await self._is_open_elsewhere()):
            return await sync_to_async(call)()

        def call_and_close() -> Any:
            try:
                with _LENT.set(lent):
                    return call()
            finally:
                connections.close_all()  # a hook or a signal receiver may have opened one

        return await sync_to_async(call_and_close, thread_sensitive=False)()

    async def _is_open_elsewhere(self) -> bool:
        """Tell whether Django's synchronous thread has a transaction. It is asked only if any thread has one."""
        if not self._config().waits or not any(each.in_atomic_block for each in _threads):
            return False
        if (outer := getattr(SyncToAsync.threadlocal, "main_event_loop", None)) and outer.is_running():
            return False  # this loop blocks that thread, as `asyncio.run` does in a sync view
        with suppress(RuntimeError):  # the coroutine has outlived its request
            return await sync_to_async(self.current)() is not None
        return False


class Transaction:
    """The transactions that are open at one call of an app. See `FrameworkTransaction`.

    Args:
        store: the one of the `blocks` whose database has the app's jobs.
    """

    def __init__(self, owner: AtomicBlocks, blocks: list[_Block], store: _Block | None) -> None:
        self._owner = owner
        self._blocks = blocks
        self._store = store

    def defer(self, write: Callable[[], object], name: str, *, changes: Sequence[Any] = ()) -> None:
        """Call `write` after the commit. If it fails, the log names it."""
        waiting = self._add(_Write(write, functools.partial(_report_lost, name), changes=changes))
        number = next(self._owner.numbers)
        for block in self._blocks:
            (block.changes if changes else block.barriers)[number] = waiting

    def send(
        self, send: Callable[[object | None], object], ids: Collection[str], report: Callable[[], None] | None = None
    ) -> None:
        """Store jobs after the commit, or in the transaction of their own database once only that one is open."""
        write = _Write(lambda: send(None), report or functools.partial(_report_lost, f"send {' '.join(ids)}"))
        if (store := self._free_store()) is not None:
            write.early = store, lambda: send(store.connection)
        else:
            for block in self._blocks:
                block.barriers[next(self._owner.numbers)] = write
        self._add(write, ids)

    def after_commit(self, call: Callable[[], object]) -> None:
        """Call a function that does not use the broker after the commit."""
        self._add(_Write(call))

    def join(self, ids: Collection[str]) -> object | None:
        """Return the connection on which to store jobs now, or None if they must wait for a commit."""
        if len(self._blocks) > 1 or (store := self._free_store()) is None:
            return None
        self._add(_Write(lambda: None), ids)
        connection: object = store.connection
        return connection

    def _free_store(self) -> _Block | None:
        """Return the jobs' transaction, unless a write waits there: an earlier `purge` must not hit new jobs."""
        if self._store is None or self.lend() is None:
            return None
        return None if any(write.is_waiting for write in self._store.barriers.values()) else self._store

    def lend(self) -> object | None:
        """Return the connection, if the jobs are in its database and it is the calling thread's."""
        connection: Any = self._store and self._store.connection
        return connection if connection is not None and connections[connection.alias] is connection else None

    def drivers(self) -> list[object]:
        """Return the drivers' connections that have these transactions."""
        return [block.connection.connection for block in self._blocks]

    def has_job(self, job_id: str) -> bool:
        """Tell whether this transaction enqueues the job."""
        return any((write := block.jobs.get(job_id)) and not write.is_dropped for block in self._blocks)

    def changes(self) -> Iterator[Any]:
        """Yield the waiting changes of schedules, oldest first."""
        writes = {number: write for block in self._blocks for number, write in block.changes.items()}
        for number in sorted(writes):
            yield from writes[number].changes if writes[number].is_waiting else ()

    def _add(self, write: _Write, ids: Collection[str] = ()) -> _Write:
        jobs, callbacks = dict.fromkeys(ids, write), [_Callback(write, block) for block in self._blocks]
        self._owner.jobs.update(jobs)
        for callback in callbacks:
            callback.block.jobs.update(jobs)
            on_commit(callback.block.connection, callback)
        return write


class _Block:
    """One app's writes in the present transaction of one connection. Only their callbacks keep them alive."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.jobs: WeakValueDictionary[str, _Write] = WeakValueDictionary()
        #: The changes of schedules, and the writes that later jobs must not overtake. Each has a rising number.
        self.changes: WeakValueDictionary[int, _Write] = WeakValueDictionary()
        self.barriers: WeakValueDictionary[int, _Write] = WeakValueDictionary()


class _Write:
    """A call that waits for commits. Only one that uses the broker has a `report`, which is called if it fails."""

    def __init__(
        self, call: Callable[[], object], report: Callable[[], None] | None = None, changes: Sequence[Any] = ()
    ) -> None:
        self.report = report
        self.changes = changes
        #: A transaction, and the call to make instead as soon as only that one is open.
        self.early: tuple[_Block, Callable[[], object]] | None = None
        #: The callback in each transaction that has not committed. Only Django holds it, so a rollback frees it.
        self.callbacks: dict[_Block, ref[_Callback]] = {}
        self.has_run = self.has_met_outage = False
        self._call = call

    @property
    def is_dropped(self) -> bool:
        return any(callback() is None for callback in self.callbacks.values())

    @property
    def is_waiting(self) -> bool:
        return not self.has_run and not self.is_dropped

    def commit(self, block: _Block) -> None:
        """Note that one of its transactions has committed."""
        del self.callbacks[block]
        if not self.is_waiting:
            return
        if not self.callbacks:
            self._run(self._call)
        elif self.early and [*self.callbacks] == [self.early[0]] and _can_commit(self.early[0].connection):
            self._run(self.early[1])

    def _run(self, call: Callable[[], object]) -> None:
        self.has_run = True
        try:
            call()
        except BaseException as error:
            if self.report is not None:
                self.has_met_outage = isinstance(error, _OUTAGES)
                self.report()
            raise


class _Callback(CommitCallback):
    def __init__(self, write: _Write, block: _Block) -> None:
        super().__init__(functools.partial(write.commit, block))
        self.write = write
        self.block = block
        write.callbacks[block] = ref(self)


def _report_lost(name: str) -> None:
    log.error("write failed after the transaction had committed write=%r", name)


def _atomic_connections() -> list[Any]:
    """Return the caller's connections that are inside `atomic()`. This creates and opens none."""
    found = [*connections.all(initialized_only=True), *_LENT.get()]
    if _has_loop():  # Django hides the connections of a thread from its coroutines
        found += [each for each, thread in _threads.items() if thread is threading.current_thread()]
    return [each for each in found if each.in_atomic_block]


def _has_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


@receiver(connection_created)
def _note_connection(connection: Any, **_: object) -> None:
    _threads[connection] = None if _has_loop() else threading.current_thread()
    if is_test_run():
        watch_test_blocks()


def abandon(connection: Any) -> None:
    """Roll back a connection's transaction, and give the thread a new one. In `atomic()`, it would not reconnect."""
    del connections[connection.alias]
    _threads.pop(connection, None)
    connection.close()


def read_status(connection: Any) -> int | None:
    """Return libpq's status of the transaction, or None if the driver is not psycopg 2 or 3."""
    return getattr(getattr(connection.connection, "info", None), "transaction_status", None)


def has_transaction(connection: Any) -> bool:
    """Tell whether a transaction is open. Django does not know about one that a raw BEGIN started."""
    if connection.in_atomic_block or read_status(connection) in {IN_TRANSACTION, IN_ERROR}:
        return True
    with suppress(Exception):  # the driver's error for a closed connection
        return bool(getattr(connection.connection, "in_transaction", False))
    return False


def _can_commit(connection: Any) -> bool:
    return connection.in_atomic_block and not connection.needs_rollback and read_status(connection) != IN_ERROR


def _follow_commits(connection: Any) -> None:
    """Make each real commit of this connection call all callbacks of dibs."""
    commit, run = connection.commit, connection.run_and_clear_commit_hooks

    def commit_and_follow() -> None:
        if read_status(connection) == IN_ERROR:  # PostgreSQL answers COMMIT with a silent rollback
            take_callbacks(connection)
        commit()
        if not connection.commit_on_exit:  # without autocommit, Django runs no callbacks
            callbacks = take_callbacks(connection)
            _run_all(lambda: list(map(CommitCallback.__call__, callbacks)), callbacks)

    connection.commit = commit_and_follow
    connection.run_and_clear_commit_hooks = lambda: _run_all(run, [entry[1] for entry in connection.run_on_commit])


def _run_all(run: Callable[[], object], callbacks: Sequence[object]) -> None:
    """Call `run`, and then those callbacks of dibs that it has skipped. The first error is the one that is raised."""
    try:
        run()
    except BaseException:
        _run_skipped([callback for callback in callbacks if isinstance(callback, _Callback)])
        raise


def _run_skipped(callbacks: list[_Callback]) -> None:
    unreachable = set()
    for callback in callbacks:
        write = callback.write
        if callback.block in unreachable and write.report and write.is_waiting and len(write.callbacks) == 1:
            write.has_run = True
            write.report()
        try:
            callback()
        except Exception:
            log.exception("on_commit callback failed after an earlier one had failed")
        if write.has_met_outage:
            unreachable.add(callback.block)
