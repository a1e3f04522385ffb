"""The `Dibs` of a Django project. It follows the settings and Django's transactions, and uses memory in tests."""

import functools
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext, suppress
from contextvars import copy_context
from typing import Any
from urllib.parse import quote
from weakref import WeakValueDictionary

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from msgspec.structs import asdict, force_setattr, replace

from dibs import BrokerError, Dibs, Job, Prepared
from dibs.app import hooks_of, set_framework
from dibs.brokers.url import scheme_of
from dibs.client.connection import refusing_on_error
from dibs.client.enqueuer import Enqueuer
from dibs.client.state import Framework, state_of
from dibs.django.config import (
    MEMORY,
    Config,
    are_settings_loading,
    entries,
    is_test_run,
    read_config,
    settings_class,
    settings_module,
)
from dibs.django.connections import ConnectionScope, close_before_drop, refuse_save_in_atomic
from dibs.django.databases import login_of, url_of
from dibs.django.discovery import import_by_name, repeat_failure
from dibs.django.options import options_of
from dibs.django.transactions import AtomicBlocks, Transaction
from dibs.job import check_calls
from dibs.model.message import Message
from dibs.model.names import family_of
from dibs.model.passwords import sealed
from dibs.model.url import Address
from dibs.task import AnyTask
lazy from dibs.django.schedules import DjangoSchedules
lazy from dibs.flows.graph import CallGraph
lazy from dibs.operations.schedules import Schedules

log = logging.getLogger("dibs.producer")


class DjangoApp(Dibs):
    """The app of one alias. With wrong settings it still registers tasks, so that the system checks can run."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        #: True while `settings.py` is being imported. Until then the app only collects hooks.
        self.awaits_settings = are_settings_loading()
        #: The part of the settings that the app got if `settings.py` needed more than hooks.
        self.early_config: Config | None = None
        self.transactions = AtomicBlocks(lambda: self.config, self._is_shared)
        set_framework(self, Framework(self.transactions, self._locate, _is_intended))
        #: The commit callback of each Django task that was enqueued in an open transaction. A rollback discards it.
        self.uncommitted: WeakValueDictionary[str, Any] = WeakValueDictionary()
        self._accepts_schedules = True
        self._postponed: list[Callable[[], object]] = []
        self._configure(Config() if self.awaits_settings else self._read_config())
        self.around(ConnectionScope)
        hooks_of(self).before_save.append(refuse_save_in_atomic)

    def load_settings(self) -> None:
        """Read the settings if the app was created without them."""
        if self.awaits_settings:
            self._configure(self._read_config())
            self.awaits_settings = False
            self.early_config = self.config if are_settings_loading() else None
            for register in self._postponed:
                register()

    def _read_config(self) -> Config:
        if self.alias not in entries():
            raise ImproperlyConfigured(f"TASKS has no backend {self.alias!r}; it has: {', '.join(entries())}.")
        return read_config(self.alias)

    def _configure(self, config: Config) -> None:
        self.config = config
        #: The broker that tests must not use.
        self._real_url = config.url
        super().__init__(config.url, find_task=self.find, **config.arguments)
        self.add_queues(config.queues)

    def _locate(self, url: str, address: Address) -> Address:
        """Let the database backend supply the login for its own database, also for `database_url()` in tests."""
        config = self.config
        if url == config.url:
            address = replace(address, setting=config.url_setting)
        database = config.database
        if database is None or not config.is_shared or not address.default_port:
            return address
        if url != config.url and url != url_of(database, connections[database].settings_dict):
            return address
        login = refusing_on_error(lambda: login_of(database), f"The backend of DATABASES[{database!r}]")
        return replace(address, login=login, django_alias=database)

    def reconfigure(self) -> None:
        """Apply a changed URL, queues and transaction options. Tasks and hooks stay registered."""
        self.config = read_config(self.alias)
        if self.config.url != self._real_url and not is_test_run():
            self._real_url = self.config.url
            self.use(self.config.url)
        self.add_queues(self.config.queues)

    def add_queues(self, names: Iterable[str]) -> None:
        """Declare queues for tasks, unless the project has declared them."""
        for name in set(names) - {queue.name for queue in self.declared()}:
            self.queue(name, type="quorum")

    def accepts_queue(self, name: str) -> bool:
        """Return whether the app names this queue, or has a family for it."""
        return name in self.queue_names or family_of(name, {queue.name for queue in self.declared()}) is not None

    def find(self, name: str) -> AnyTask | None:
        """Import a task that is not in a `tasks` module."""
        import_by_name(name)
        return self.tasks.get(name)

    def task(self, function: Any = None, **options: Any) -> Any:
        """Register a task whose `enqueue` follows Django's transactions."""
        if function is None:
            return functools.partial(self.task, **options)
        self.load_settings()
        with repeat_failure():
            task: Any = super().task(**options_of(function) | options)(function)
        task.__class__ = _transactional(self, task.__class__)
        if not self._accepts_schedules and (options_of(function) | options).get("schedule") is not None:
            log.warning("schedule does not tick; import its module in a tasks module task=%s", task.name)
        return task

    @property
    def schedules(self) -> Schedules:
        return DjangoSchedules(self, state_of(self).schedules)

    def close_schedules(self) -> None:
        """Warn of each scheduled task from now on. A worker has read the schedules before its `on_start` hooks."""
        self._accepts_schedules = False

    def on_dead(self, function: Any = None, **options: Any) -> Any:
        """See `Dibs.on_dead`. In `settings.py`, the task is registered once its defaults are known."""
        if function is None:
            return functools.partial(self.on_dead, **options)
        if self.awaits_settings:
            self._postponed.append(functools.partial(self.on_dead, function, **options))
            return function
        return super().on_dead(**options)(function)

    def consumer(self, queue: str, **options: Any) -> Any:
        self.load_settings()
        return super().consumer(queue, **options)

    def queue(self, name: str, **options: Any) -> None:
        self.load_settings()
        super().queue(name, **options)

    @sealed
    def use(self, url: str | None = None, **options: Any) -> None:
        self.load_settings()
        super().use(url, **options)
        if is_test_run() and scheme_of(self.url).is_database:
            close_before_drop(self)

    def enqueue_many(self, prepared: Iterable[Prepared[Any]]) -> list[Job[Any]]:
        """Enqueue calls now, in Django's transaction, or after its commit."""
        self._prepare_broker()
        self.transactions.refuse_manual()
        if (transaction := self.transactions.current()) is None:
            return super().enqueue_many(prepared)
        calls, has_flows = check_calls(prepared)
        graph = None
        if has_flows:
            graph = CallGraph(calls)
        members = calls if graph is None else graph.members
        # A server may have no second connection to give. There, `migrate` and the workers record the claims.
        if self._is_shared() and scheme_of(self.url).is_file and any("." in call.message.queue for call in members):
            transaction.after_commit(self._claim_queues)
        if (connection := transaction.join([call.id for call in members])) is not None:
            return self.enqueue_in(connection, calls)
        return self._enqueue_later(transaction, calls, graph)

    def _enqueue_later(
        self, transaction: Transaction, calls: list[Prepared[Any]], graph: CallGraph | None
    ) -> list[Job[Any]]:
        """Leave only the write to the commit. Hooks must see the tenant of the call, and a refusal must roll back."""
        enqueuer, context = Enqueuer(self), copy_context()
        messages: list[Message] = []

        def hold(complete: Sequence[Message]) -> Sequence[Message]:
            enqueuer.check(complete)
            messages.extend(complete)
            return complete

        def send(connection: object | None) -> None:
            if connection is None:
                stored = enqueuer.send(messages)
            else:
                stored = enqueuer.send_with(
                    functools.partial(state_of(self).connection.broker.send_in, connection), messages
                )
            actual = dict(zip(ids, Job.of(stored, self, is_ours=connection is None), strict=True))
            for job in jobs:  # a unique call may have been merged into another job
                for field, value in asdict(actual[job.id]).items():
                    force_setattr(job, field, value)
            if graph is not None:
                graph.mark_stored()
            for call in calls if graph is None else ():
                force_setattr(call, "_stored_in", call.id)

        if graph is None:
            given = hold(enqueuer.with_headers([call.message for call in calls]))
        else:
            given = graph.send(enqueuer.with_headers, hold)
        jobs, ids = Job.of(given, self, is_ours=False), [message.id for message in messages]
        transaction.send(lambda connection: context.run(send, connection), ids, lambda: self._report_lost(jobs))
        return jobs

    async def aenqueue_many(self, prepared: Iterable[Prepared[Any]]) -> list[Job[Any]]:
        """Call `enqueue_many` on the thread that has Django's transaction."""
        calls, _ = check_calls(prepared)
        return await state_of(self).in_thread(self.enqueue_many, calls)

    def _claim_queues(self) -> None:
        """Record that the queues with a dot are this app's. That needs the lock which the transaction held."""
        with suppress(BrokerError):  # the jobs are stored, and the next enqueue tries again
            _ = self.broker  # declares the queues that are new

    def _report_lost(self, jobs: list[Job[Any]]) -> None:
        for job in jobs:
            self.uncommitted.pop(job.id, None)
            log.error("enqueue failed after the transaction had committed job=%s task=%s", job.id, job.task)

    def enqueue_in(self, connection: object, prepared: Iterable[Prepared[Any]]) -> list[Job[Any]]:
        self._prepare_broker()
        return super().enqueue_in(connection, prepared)

    def _is_shared(self) -> bool:
        return self.config.is_shared and scheme_of(self.url).is_database

    @property
    def broker(self) -> Any:
        self._prepare_broker()
        return super().broker

    def _prepare_broker(self) -> None:
        self.load_settings()
        if self.config.problem is not None:
            raise ImproperlyConfigured(self.config.problem)
        if is_test_run() and self.url == self._real_url and scheme_of(self.url).is_shared:
            self.use(MEMORY)

    @property
    def import_path(self) -> str:
        """The `module:app` by which another process loads this app. See `dibs.django.worker`."""
        path = f"dibs.django.worker:{quote(self.alias).replace('.', '%2E')}@{settings_module()}"
        return f"{path}@{settings_class()}" if settings_class() else path

    def worker(self, **options: Any) -> Any:
        """Return an embedded worker whose executors set up Django. In a test run it starts nothing."""
        self._prepare_broker()
        if is_test_run():  # its executors would use the real database
            return nullcontext()
        options.setdefault("import_path", self.import_path)
        return super().worker(**options)


def _is_intended(other: object) -> bool:
    """Tell whether a second app in this process is no mistake."""
    return isinstance(other, DjangoApp) or "dibs.W004" in settings.SILENCED_SYSTEM_CHECKS


@functools.cache
def _transactional(app: DjangoApp, kind: type) -> type:
    """Return a subclass of a task's class that enqueues through the app. The copies from `using` inherit it."""

    def enqueue(task: AnyTask, /, *args: Any, **kwargs: Any) -> Job[Any]:
        return app.enqueue_many([task.prepare(*args, **kwargs)])[0]

    async def aenqueue(task: AnyTask, /, *args: Any, **kwargs: Any) -> Any:
        return await state_of(app).in_thread(enqueue, task, *args, **kwargs)

    return type(kind.__name__, (kind,), {"enqueue": enqueue, "aenqueue": aenqueue})
