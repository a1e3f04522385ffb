"""The state of an app, for the other parts of dibs. It is an object of its own so that its names are not public.

    state_of(app).connection.absolute_url
    view_of(app).ledger.job(job_id)

The state has no reference of its own to the app, so it adds no cycle that would keep connections open.
"""

from __future__ import annotations  # or a field would import its lazy class

import functools
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Protocol

from dibs.brokers.contract import Broker, Queue
from dibs.client.connection import LazyBroker, Locator
from dibs.client.gating import Gating
from dibs.client.queues import Queues
from dibs.functions.listener import Listener
from dibs.functions.module import Origins
from dibs.model.message import Message
from dibs.model.names import warn_if_too_long
from dibs.model.privacy import PrivateTasks
from dibs.process.threads import in_thread, in_timed_thread
lazy from dibs.client.deferred import FrameworkTransactions
lazy from dibs.client.private_view import private_view
lazy from dibs.model.key_headers import KeyHeaders
lazy from dibs.schedules.records import Definition


class JobReader(Protocol):
    """The part of an app that the handle of a job uses. A program may override or patch the public methods."""

    _app_state: AppState

    @property
    def broker(self) -> Broker: ...
    def read_result(self, task: str | None, result: bytes) -> Any: ...


class App(JobReader, Protocol):
    """`Dibs`, as the layers below it see it."""

    @property
    def tasks(self) -> Mapping[str, Any]: ...
    @property
    def queue_names(self) -> frozenset[str]: ...
    def declared(self) -> list[Queue]: ...


class EnqueueHooks(Protocol):
    """The part of `dibs.execution.hooks.Hooks` that an enqueue uses."""

    on_enqueue: list[Any]
    headers: dict[str, bool]
    integrations: dict[str, Any]

    def add_headers(self, message: Message, task: Any, inherited: Mapping[str, Any] | None) -> Message: ...


class Framework(NamedTuple):
    """The parts of an app that `dibs.django` supplies."""

    #: Writes follow these transactions.
    transactions: FrameworkTransactions
    #: Adds the login of the database backend to an address.
    locator: Locator
    #: Tells whether a second app of the process is intended.
    expects: Callable[[App], bool]


class AppState:
    """An app's connection, and everything that is registered with it."""

    def __init__(
        self,
        connection: LazyBroker,
        hooks: EnqueueHooks,
        *,
        framework: Framework | None,
        find_task: Callable[[str], Any] | None,
        keep_dead: float | None,
    ) -> None:
        #: A sandbox replaces it.
        self.connection = connection
        self.hooks = hooks
        self.framework = framework
        self.find_task = find_task
        #: In seconds. None keeps dead letters for ever.
        self.keep_dead = keep_dead
        #: Each `Task` by its name.
        self.tasks: dict[str, Any] = {}
        self.listeners: dict[str, Listener] = {}
        #: A function for each declared schedule, which returns its definition.
        self.schedules: dict[str, Callable[[], Definition]] = {}
        self.queues = Queues()
        self.gating = Gating()
        self.private_tasks = PrivateTasks()
        self.origins = Origins()
        #: An operator's command uses the app, so `app.broker` is the same as `view_of(app)`.
        self.is_in_command = False
        #: The tasks that no worker can import, until their first job has had its warning.
        self.interactive_tasks: set[str] = set()

    def finish_key(self, call: Message, *, may_refuse: bool = True) -> Message:
        """Return a call with the app's headers in its unique key, or raise `BadOption` for an undeclared one."""
        task = self.tasks.get(call.task or "")
        rule: KeyHeaders = self._app_headers if task is None else task._key_headers  # noqa: SLF001
        if may_refuse:
            rule.check(call)
        return rule.apply_to(call)

    @functools.cached_property
    def _app_headers(self) -> KeyHeaders:
        """For a call that another app has prepared."""
        return KeyHeaders(self.hooks.headers)

    def declared_broker(self, namespace: str) -> Broker:
        """Return the broker, after declaring the queues that are new."""
        broker = self.connection.broker
        if self.gating.is_used:
            self.connection.scheme.load_gate()
        if not self.queues.is_declared:
            self.queues.declare(broker)  # in each thread: waiting for another one could exceed the timeout
            for queue in self.queues.names:
                warn_if_too_long(namespace, queue)
        return broker

    def conceal(self, broker: Broker) -> Broker:
        """Return the broker without the data of private jobs. See `private_view.py`."""
        if not self.private_tasks.names:
            return broker
        return private_view(broker, self.private_tasks)

    async def in_thread[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Make a blocking call that must see the caller's transaction."""
        call = self.connection.from_now(functools.partial(function, *args, **kwargs))
        return await (in_thread(call) if self.framework is None else self.framework.transactions.in_thread(call))

    async def in_any_thread[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Make a blocking call that needs no transaction of the caller."""
        return await in_thread(self.connection.from_now(functools.partial(function, *args, **kwargs)))

    async def in_timed_thread[T](self, timeout: float | None, call: Callable[[], T]) -> T:
        """Do as `in_any_thread` with a deadline."""
        return await in_timed_thread(timeout, self.connection.from_now(call, timeout))


def state_of(app: JobReader) -> AppState:
    """Return an app's state. Do not keep it: a Django app gets a new one when its settings are complete."""
    return app._app_state  # noqa: SLF001


def view_of(app: JobReader) -> Broker:
    """Return the broker for everything that shows a job, or selects by tag."""
    broker = app.broker
    state = app._app_state  # noqa: SLF001
    return broker if state.is_in_command else state.conceal(broker)
