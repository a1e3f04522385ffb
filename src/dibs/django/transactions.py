"""Makes dibs' writes part of Django's `atomic()` blocks.

Waiting writes are ordinary `on_commit` callbacks and keep their place among the project's own. Django skips the
callbacks after one that raises, although the data is committed. Those of dibs are then called here.
"""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any
from weakref import WeakValueDictionary

from asgiref.sync import sync_to_async
from django.db import connections

from dibs import BrokerBusy, BrokerUnavailable, HandoverUncertain
from dibs.django.config import is_test_run

log = logging.getLogger("dibs.producer")

#: The errors that come after a whole `handover_timeout`. Each further write would wait as long again.
_OUTAGES = (BrokerUnavailable, BrokerBusy, HandoverUncertain)
#: libpq's PQTRANS_INTRANS and PQTRANS_INERROR.
IN_TRANSACTION, IN_ERROR = 2, 3

#: Shows a connection's new callback to a test's sandbox, which may run it without a commit.
_Follow = Callable[[Any, "_Callback"], None]


class AtomicBlocks:
    """The transactions that one app follows."""

    def __init__(self, database: Callable[[], str | None], is_shared: Callable[[], bool], follow: _Follow) -> None:
        self._database = database
        self._follow = follow
        self._is_shared = is_shared

    def open(self) -> AtomicBlock | None:
        """Return the calling thread's open transaction, which may be that of a `TestCase`."""
        if (database := self._database()) is None or not (connection := connections[database]).in_atomic_block:
            return None
        if not hasattr(connection, "dibs_transactions"):
            connection.dibs_transactions = {}
            _rescue_callbacks(connection)
            _forget_after_failures(connection)
        if self not in connection.dibs_transactions:
            connection.dibs_transactions[self] = AtomicBlock(connection, self._is_shared, self._follow)
        transaction: AtomicBlock = connection.dibs_transactions[self]
        return transaction

    def current(self) -> AtomicBlock | None:
        """Return the open transaction, unless it is only that of a `TestCase`, which never commits."""
        transaction = self.open()
        blocks = transaction.connection.atomic_blocks if transaction else ()
        return None if blocks and getattr(blocks[-1], "_from_testcase", False) else transaction

    async def in_thread(self, call: Callable[[], Any]) -> Any:
        """Make a blocking call. It waits for Django's synchronous thread only if it must see a transaction there."""
        if self._database() is not None or is_test_run():
            return await sync_to_async(call)()

        def call_and_close() -> Any:
            try:
                return call()
            finally:
                connections.close_all()  # a hook or a signal receiver may have opened one

        return await sync_to_async(call_and_close, thread_sensitive=False)()


class AtomicBlock:
    """One app's writes in the present transaction of one connection.

    Only Django holds the callbacks, so they disappear here when a rollback discards them.
    """

    def __init__(self, connection: Any, is_shared: Callable[[], bool], follow: _Follow) -> None:
        self.connection = connection
        self._follow = follow
        self._is_shared = is_shared
        self._numbers = itertools.count()
        self._writes: WeakValueDictionary[int, _Callback] = WeakValueDictionary()
        self._jobs: WeakValueDictionary[str, _Callback] = WeakValueDictionary()

    def defer(
        self, write: Callable[[], object], name: str, *, ids: Collection[str] = (), changes: Sequence[Any] = ()
    ) -> None:
        """Call `write` after the commit. If it fails, the log names it."""

        def report() -> None:
            log.error("write failed after the transaction had committed write=%r", name)

        self.defer_reported(write, report, ids=ids, changes=changes)

    def defer_reported(
        self,
        write: Callable[[], object],
        report: Callable[[], None],
        *,
        ids: Collection[str],
        changes: Sequence[Any] = (),
    ) -> None:
        """Call `write` after the commit, and `report` if it fails."""
        self._writes[next(self._numbers)] = self._add(_Callback(self, write, report, changes), ids)

    def after_commit(self, call: Callable[[], object]) -> None:
        """Call a function that does not use the broker after the commit."""
        self._add(_Callback(self, call), ())

    def join(self, ids: Collection[str]) -> object | None:
        """Return the connection on which to store jobs, or None if they must wait for the commit.

        They also wait behind a waiting write to jobs or queues: an earlier `purge` or `cancel` must not hit them.
        """
        if not self._is_shared() or not all(write.changes for write in self._waiting()):
            return None
        self._add(_Callback(self, lambda: None), ids)
        connection: object = self.connection
        return connection

    def lend(self) -> object | None:
        """Return the connection, if the jobs are in its database and it is the calling thread's."""
        connection: object = self.connection
        return connection if self._is_shared() and connections[self.connection.alias] is connection else None

    def has_job(self, job_id: str) -> bool:
        """Tell whether this transaction enqueues the job."""
        return job_id in self._jobs

    def changes(self) -> Iterator[Any]:
        """Yield the waiting changes of schedules, oldest first."""
        for write in self._waiting():
            yield from write.changes

    def _waiting(self) -> Iterator[_Callback]:
        return (write for write in self._writes.values() if not write.has_run)

    def _add(self, callback: _Callback, ids: Collection[str]) -> _Callback:
        self._jobs.update(dict.fromkeys(ids, callback))
        self.connection.on_commit(callback)
        self._follow(self.connection, callback)
        return callback


class _Callback:
    """An `on_commit` callback of dibs. Only a write has a `report`."""

    def __init__(
        self,
        block: AtomicBlock,
        call: Callable[[], object],
        report: Callable[[], None] | None = None,
        changes: Sequence[Any] = (),
    ) -> None:
        self.block = block
        self.report = report
        self.changes = changes
        self.has_run = self.has_met_outage = False
        self._call = call

    def __call__(self) -> None:
        self.has_run = True
        try:
            self._call()
        except BaseException as error:
            if self.report is not None:
                self.has_met_outage = isinstance(error, _OUTAGES)
                self.report()
            raise


def read_status(connection: Any) -> int | None:
    """Return libpq's status of the transaction, or None if the driver is not psycopg 2 or 3."""
    return getattr(getattr(connection.connection, "info", None), "transaction_status", None)


def _rescue_callbacks(connection: Any) -> None:
    """Make this connection's commits call all callbacks of dibs. The first error is still the one that is raised."""
    run = connection.run_and_clear_commit_hooks

    def run_all() -> None:
        ours = [callback for _, callback, _ in connection.run_on_commit if isinstance(callback, _Callback)]
        try:
            run()
        except BaseException:
            _run_skipped(ours)
            raise

    connection.run_and_clear_commit_hooks = run_all


def _forget_after_failures(connection: Any) -> None:
    """Discard dibs' callbacks if a statement has failed. PostgreSQL then answers COMMIT with a silent rollback."""
    commit = connection.commit

    def commit_or_forget() -> None:
        if read_status(connection) == IN_ERROR:
            callbacks = connection.run_on_commit
            connection.run_on_commit = [entry for entry in callbacks if not isinstance(entry[1], _Callback)]
        commit()

    connection.commit = commit_or_forget


def _run_skipped(callbacks: list[_Callback]) -> None:
    unreachable = set()
    for callback in callbacks:
        if not callback.has_run and callback.report is not None and callback.block in unreachable:
            callback.has_run = True
            callback.report()
        elif not callback.has_run:
            try:
                callback()
            except Exception:
                log.exception("on_commit callback failed after an earlier one had failed")
        if callback.has_met_outage:
            unreachable.add(callback.block)
