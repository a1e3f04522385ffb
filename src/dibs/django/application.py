"""The `Dibs` of a Django project. It follows the settings and Django's transactions, and uses memory in tests."""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from contextvars import copy_context
from typing import Any
from urllib.parse import quote

from asgiref.sync import sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from msgspec.structs import force_setattr

from dibs import Dibs, DibsError, Job, Prepared, Task
from dibs.django.config import MEMORY, is_dibs, is_test_run, read_config, settings_module
from dibs.django.connections import ConnectionScope
from dibs.django.discovery import import_by_name, repeat_failure
from dibs.django.options import options_of

log = logging.getLogger("dibs.producer")

AnyTask = Task[Any, Any, Any]


class DjangoApp(Dibs):
    """The app of one alias. With wrong settings it still registers tasks, so that the system checks can run."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self.config = read_config(alias)
        #: The broker that tests must not use.
        self._real_url = self.config.url
        super().__init__(self.config.url, find_task=self.find, **self.config.arguments)
        self.around(ConnectionScope)
        self.add_queues(self.config.queues)

    def reconfigure(self) -> None:
        """Apply a changed URL, queues and transaction options. Tasks and hooks stay registered."""
        self.config = read_config(self.alias)
        if self.config.url != self._real_url and not is_test_run():
            self._real_url = self.config.url
            self.use(self.config.url)
        self.add_queues(self.config.queues)

    def add_queues(self, names: Iterable[str]) -> None:
        """Declare queues for tasks, unless the project has declared them."""
        for name in set(names) - self.queue_names:
            self.queue(name, type="quorum")

    def is_foreign(self, queue: str) -> bool:
        """Tell whether a queue is another alias's. On SQLite, an app without a namespace sees those too."""
        namespace, dot, _ = queue.partition(".")
        return bool(dot) and queue not in self.queue_names and namespace != self.alias and is_dibs(namespace)

    def find(self, name: str) -> AnyTask | None:
        """Import a task that is not in a `tasks` module."""
        import_by_name(name)
        return self.tasks.get(name)

    def task(self, function: Any = None, **options: Any) -> Any:
        """Register a task whose `enqueue` follows the transaction options."""
        if function is None:
            return functools.partial(self.task, **options)
        with repeat_failure():
            task: Any = super().task(**options_of(function) | options)(function)
        task.__class__ = _transactional(self, task.__class__)
        return task

    def enqueue_many(self, prepared: Iterable[Prepared[Any]]) -> list[Job[Any]]:
        """Enqueue calls now, in Django's transaction, or after its commit."""
        self._prepare_broker()
        if (connection := self.transaction()) is None:
            return super().enqueue_many(prepared)
        if self.config.is_shared and self.url.startswith("sqlite:"):
            return self.enqueue_in(connection.connection, prepared)
        calls = list(prepared)
        jobs: list[Job[Any]] = [Job(c.message.id, self, c.message.task or "", c.message.queue) for c in calls]
        context = copy_context()  # `on_enqueue` must see the tenant of the call, not that of the commit
        connection.on_commit(lambda: context.run(self._enqueue_committed, calls, jobs))
        return jobs

    def _enqueue_committed(self, calls: list[Prepared[Any]], jobs: list[Job[Any]]) -> None:
        try:
            stored = super().enqueue_many(calls)
        except DibsError:
            for job in jobs:
                log.error("enqueue failed after the transaction had committed job=%s task=%s", job.id, job.task)
            raise
        for job, actual in zip(jobs, stored, strict=True):
            for field in job.__struct_fields__:  # a unique call may have been merged into another job
                force_setattr(job, field, getattr(actual, field))

    def enqueue_in(self, connection: object, prepared: Iterable[Prepared[Any]]) -> list[Job[Any]]:
        """See `Dibs.enqueue_in`."""
        self._prepare_broker()
        return super().enqueue_in(connection, prepared)

    def transaction(self) -> Any:
        """Return the connection whose open transaction an enqueue must follow, or None."""
        if self.config.database is None:
            return None
        connection = connections[self.config.database]
        return connection if connection.in_atomic_block else None

    async def in_thread(self, call: Callable[[], Any]) -> Any:
        """Make a blocking call. It waits for Django's synchronous thread only if it must see a transaction there."""
        if self.config.database is not None or is_test_run():
            return await sync_to_async(call)()

        def call_and_close() -> Any:
            try:
                return call()
            finally:
                connections.close_all()  # a hook or a signal receiver may have opened one

        return await sync_to_async(call_and_close, thread_sensitive=False)()

    @property
    def broker(self) -> Any:
        """See `Dibs.broker`."""
        self._prepare_broker()
        return super().broker

    def _prepare_broker(self) -> None:
        if self.config.problem is not None:
            raise ImproperlyConfigured(self.config.problem)
        if is_test_run() and self.url == self._real_url != MEMORY:
            self.use(MEMORY)

    @property
    def import_path(self) -> str:
        """The `module:app` by which another process loads this app. See `dibs.django.worker`."""
        return f"dibs.django.worker:{quote(self.alias).replace('.', '%2E')}@{settings_module()}"

    def worker(self, **options: Any) -> Any:
        """Return an embedded worker whose executors set up Django. In a test run it starts nothing."""
        self._prepare_broker()
        if is_test_run():  # its executors would use the real database
            return nullcontext()
        options.setdefault("import_path", self.import_path)
        return super().worker(**options)


@functools.cache
def _transactional(app: DjangoApp, kind: type) -> type:
    """Return a subclass of a task's class that enqueues through the app. The copies from `using` inherit it."""

    def enqueue(task: AnyTask, /, *args: Any, **kwargs: Any) -> Job[Any]:
        return app.enqueue_many([task.prepare(*args, **kwargs)])[0]

    async def aenqueue(task: AnyTask, /, *args: Any, **kwargs: Any) -> Any:
        return await app.in_thread(lambda: enqueue(task, *args, **kwargs))

    return type(kind.__name__, (kind,), {"enqueue": enqueue, "aenqueue": aenqueue})
