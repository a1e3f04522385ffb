"""Treats database and cache connections around a job as Django does around a request."""

import asyncio
import copy
import functools
import threading
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet

from asgiref.sync import AsyncToSync, ThreadSensitiveContext, sync_to_async
from django.core.cache import caches
from django.core.signals import setting_changed
from django.db import connections
from django.db.backends.signals import connection_created
from django.dispatch import receiver

from dibs import CurrentJob, Dibs, JobCancelled, JobTimeout, UsageError
from dibs.django.config import is_test_run
from dibs.django.queries import Queries, follow
from dibs.django.transactions import abandon, has_transaction

#: The main thread's connections in a test run, by alias.
_test_connections: dict[str, Any] = {}
#: The run's `ConnectionScope._spared`. Each job has a context of its own, so nothing resets this.
_SPARED: ContextVar[dict[Any, int]] = ContextVar("dibs-django-spared")
#: The cache backends of finished jobs, by alias. Django stores them in a context variable, and each job has a new
#: context. Jobs that run at the same time get different backends, because those are not thread-safe.
_idle_caches: deque[dict[str, Any]] = deque()


class _ThreadConnections(threading.local):
    """The connections that a thread has opened or borrowed. `connections.all()` takes several µs for each alias."""

    def __init__(self) -> None:
        self.used: WeakSet[Any] = WeakSet()


_this_thread = _ThreadConnections()


class ConnectionScope:
    """An `around` hook. A sync task is like a WSGI request, and a coroutine task is like an ASGI request."""

    def __init__(self, _: CurrentJob) -> None:
        #: The connections in a transaction of the caller of `app.drain()`, and those of a test, which may block them.
        #: Each has the number of its `atomic()` blocks that were open before the run.
        self._spared: dict[Any, int] = {}
        _SPARED.set(self._spared)
        Queries().attach()
        self._borrowed: list[Any] = []
        self._caches: dict[str, Any] = {}

    def __enter__(self) -> None:
        self._caches = _borrow_caches()
        self._prepare()

    def _prepare(self) -> None:
        if _test_connections and threading.current_thread() is not threading.main_thread():
            self._borrowed = [each for each in _test_connections.values() if each.in_atomic_block]
            for connection in self._borrowed:  # another connection would not see the test's rows
                connection.inc_thread_sharing()
                connections[connection.alias] = connection
                _this_thread.used.add(connection)
        for connection in connections.all(initialized_only=True):
            if has_transaction(connection) or connection in _test_connections.values():
                self._spared[connection] = len(connection.atomic_blocks)
            else:
                follow(connection)
                connection.queries_log.clear()
                connection.close_if_unusable_or_obsolete()

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        # An interrupt can leave a query unfinished without Django noticing.
        is_interrupted = isinstance(error, (JobTimeout, JobCancelled))
        self._release(must_close=is_interrupted, has_failed=error is not None)
        if not is_interrupted:
            _return_caches(self._caches)

    async def __aenter__(self) -> None:
        # Under `sync_to_async(app.drain)`, the ORM's calls would be sent to the thread that runs this loop.
        AsyncToSync.executors.current = None
        self._thread: Any = ThreadSensitiveContext()
        await self._thread.__aenter__()  # type: ignore[no-untyped-call]
        self._caches = _borrow_caches()
        if _test_connections:
            await sync_to_async(self._prepare)()

    async def __aexit__(self, *raised: object) -> None:
        try:
            # The job's thread ends here.
            await sync_to_async(self._release)(must_close=True, has_failed=raised[1] is not None)
            if not isinstance(raised[1], (JobTimeout, JobCancelled, asyncio.CancelledError)):
                _return_caches(self._caches)
        finally:
            await self._thread.__aexit__(*raised)

    def _release(self, *, must_close: bool, has_failed: bool) -> None:
        lost = []
        for connection in connections.all(initialized_only=True):
            if connection in self._spared:
                continue
            if has_transaction(connection):  # the next job's writes would be part of it
                if connection.in_atomic_block or connection.settings_dict["AUTOCOMMIT"]:  # else any read opens one
                    lost.append(connection.alias)
                abandon(connection)
            elif must_close:
                connection.close()
            else:
                connection.close_if_unusable_or_obsolete()
        for connection in self._borrowed:
            del connections[connection.alias]
            connection.dec_thread_sharing()
        caches.close_all()
        if lost and not has_failed:
            raise UsageError(
                f"The job left a transaction open on database {lost[0]!r}, so its writes were rolled back. "
                "Put them into `with transaction.atomic():`."
            )


def refuse_save_in_atomic(step: str) -> None:
    """Raise `UsageError` if the run has an open `atomic()` block on this thread. A rollback would skip its work."""
    __tracebackhide__ = True
    for connection in _this_thread.used:
        is_inside = connection.atomic_blocks and len(connection.atomic_blocks) > _SPARED.get({}).get(connection, 0)
        if is_inside and connection in connections.all(initialized_only=True):  # `_release` may have discarded it
            what = f"Step {step} cannot be called" if step else "A checkpoint cannot be saved"
            fix = "Put the block inside the step" if step else "Save after the block"
            raise UsageError(
                f"{what} inside transaction.atomic() on database {connection.alias!r}: after a rollback, the job "
                f"would skip that work. {fix}. No decorator or around hook may wrap this task in atomic()."
            )


@functools.cache
def close_before_drop(app: Dibs) -> None:
    """Close the app's connections before Django drops a test database, which PostgreSQL refuses while it is in use.

    Django sends no signal for that.
    """
    for connection in connections.all():
        creation: Any = connection.creation
        creation.destroy_test_db = functools.partial(_close_and_call, app, creation.destroy_test_db)


def _close_and_call(app: Dibs, call: Callable[..., object], /, *args: Any, **kwargs: Any) -> object:
    app.close()
    return call(*args, **kwargs)


@receiver(connection_created)
def _note_connection(connection: Any, **_: object) -> None:
    _this_thread.used.add(connection)
    follow(connection)
    is_main = threading.current_thread() is threading.main_thread()
    if is_main and is_test_run() and connection in connections.all(initialized_only=True):
        _test_connections[connection.alias] = connection


def _borrow_caches() -> dict[str, Any]:
    """Give the current context the cache backends of a finished job, with their connection pools, and return them."""
    try:
        backends = _idle_caches.pop()
    except IndexError:
        return {}
    for alias, backend in backends.items():
        caches[alias] = backend
    return backends


def _return_caches(borrowed: dict[str, Any]) -> None:
    """Keep the backends of the current context for the next job."""
    used = caches.all(initialized_only=True)
    if used:
        _idle_caches.append(borrowed if used == list(borrowed.values()) else _caches_by_alias())


def _caches_by_alias() -> dict[str, Any]:
    """Return the backends that exist, without creating the others. Django lists them only without their aliases."""
    found = {}
    view: Any = copy.copy(caches)
    for alias, entry in view.settings.items():
        view.settings = {alias: entry}
        for backend in view.all(initialized_only=True):
            found[alias] = backend
    return found


@receiver(setting_changed)
def _forget_caches(setting: str, **_: object) -> None:
    if setting == "CACHES":
        _idle_caches.clear()
