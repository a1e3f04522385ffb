"""The app: a registry of tasks, consumers and hooks, and their broker. It connects at first use.

`Dibs` reads in the order of a job's life: registering, enqueuing, running, results. `client/enqueuer.py` has the
steps of an enqueue, and `client/state.py` has the state that the other packages use.
"""

import datetime as dt
import functools
import itertools
import math
import weakref
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Literal, Unpack, cast, overload
from uuid import UUID

from msgspec.structs import force_setattr

from dibs.brokers.contract import Broker, Queue
from dibs.client.connection import LazyBroker, make_locator
from dibs.client.default_file import find_home
from dibs.client.enqueuer import Enqueuer
from dibs.client.guard import guarded
from dibs.client.queues import QueueType
from dibs.client.state import AppState, Framework, state_of
from dibs.current import CurrentJob
from dibs.errors import BadOption, BadTask, UnknownTask
from dibs.execution.hooks import Around, Hooks, JobCall
from dibs.functions.listener import Listener, make_listener, warn_of_parameters
from dibs.header import Header, name_of
from dibs.job import Job, Prepared, check_calls
from dibs.ledger.job_info import Page
from dibs.limit import Limit, Unique
from dibs.model.amounts import ABOVE_ZERO, FINITE, check_seconds
from dibs.model.backoff import Backoff
from dibs.model.message import DEFAULT_KEEP, DEFAULT_PRIORITY, Message, now_ms
from dibs.model.names import check_id, check_queue_name
from dibs.model.options import Options, Policy, TaskOptions, split_options
from dibs.model.passwords import sealed
from dibs.outcome import FannedOut, Outcome
from dibs.process.deadlines import within
from dibs.task import AnyTask, Task, TaskDecorator, make_task
from dibs.text import migration_hints, notices
lazy from dibs.client.deferred import DeferredBroker
lazy from dibs.control import Control
lazy from dibs.embedded.worker import EmbeddedWorker
lazy from dibs.execution.caller_loop import find_caller_loop, on_this_loop
lazy from dibs.execution.drain import drain
lazy from dibs.execution.lifespan import as_enqueue_hook, check_call, check_hook
lazy from dibs.execution.runner import Runner
lazy from dibs.flows.deadlocks import FindRule
lazy from dibs.flows.fan_out import WriteResult, fan_out
lazy from dibs.flows.graph import CallGraph
lazy from dibs.functions.keys import KeyRule
lazy from dibs.functions.places import read_without_annotation
lazy from dibs.functions.signature import is_interactive
lazy from dibs.model.deaths import DeadJob, DeathHandler
lazy from dibs.operations.schedules import Schedules
lazy from dibs.operations.search import JobFilters, search_jobs
lazy from dibs.process.lending import lend
lazy from dibs.schedules.rules import Cron, Every


@migration_hints.explain_attributes(migration_hints.APP_ATTRIBUTES)
class Dibs:
    """A registry of tasks and consumers that share a broker. It is safe to use from threads and after a fork.

    Args:
        url: the broker. Default: `$DIBS_URL`, or else `dibs.db` in the directory from which the app is imported.
        password: returns the password for each new connection to a server, such as a token that expires. Any
            thread may call it. It replaces the password in the URL.
        namespace: a prefix for every name in the broker, so that several apps can share it.
        handover_timeout: the longest time, in seconds, that an enqueue waits for the broker.
        declare: False creates no queues, for RabbitMQ users without the permission.
        unknown_task_limit: seconds for which jobs with an unknown task or argument are requeued, as in a deployment.
        keep_dead: seconds or a timedelta after which workers drop the dead letters of the queues that they consume.
            None keeps them for ever.
        defaults: the options of every task that does not set them itself. They do not apply to consumers.
        find_task: a worker calls it with the name of a task that is not registered. It returns a task of this app,
            or None. The sender of a message chooses the name, so import only modules that you expect.

    Raises:
        BadURL: the URL is invalid.
        BadName: the namespace cannot be part of a queue's name.
        BadOption: a value is invalid.
    """

    #: See `set_framework`.
    _app_framework: Framework | None = None

    @sealed
    @migration_hints.explain_options
    def __init__(
        self,
        url: str | None = None,
        *,
        password: Callable[[], str] | None = None,
        namespace: str = "",
        handover_timeout: float = 30.0,
        declare: bool = True,
        unknown_task_limit: float = 3600.0,
        keep_dead: float | dt.timedelta | None = None,
        defaults: TaskOptions | None = None,
        find_task: Callable[[str], AnyTask | None] | None = None,
    ) -> None:
        if namespace:
            check_queue_name(namespace)
        self.namespace = namespace or ""  # None, as from `os.environ.get`
        self.unknown_task_limit = check_seconds(
            "unknown_task_limit", unknown_task_limit, 0, FINITE, "0 seconds or more, and finite"
        )
        keep_dead = None if keep_dead is None else _check_keep_dead(keep_dead)
        self.may_declare = declare
        connection = LazyBroker(
            url,
            namespace=self.namespace,
            handover_timeout=handover_timeout,
            may_declare=declare,
            locator=make_locator(url, password) if self._app_framework is None else self._app_framework.locator,
        )
        # `dibs.django` calls this method again if `settings.py` used the app before the settings were complete.
        if is_new := not hasattr(self, "_hooks"):
            self._hooks = Hooks()
        self._app_state = AppState(
            connection, self._hooks, framework=self._app_framework, find_task=find_task, keep_dead=keep_dead
        )
        self._app_state.origins.record()
        connection.home = find_home(self._app_state.origins.creator)
        try:
            self._defaults: dict[str, Any] = {**(defaults or {})}
            options, self._default_policy = split_options(self._defaults)
        except TypeError as error:
            raise BadOption(f"defaults= takes TaskOptions. {error}") from None
        if find_task is not None:
            self._accept_hook(find_task, "the task's name")
            self._app_state.queues.add_tasks(options.queue)
        if is_new:
            APPS.add(self)

    # Registering

    @overload
    def task[**P, R](
        self, function: Callable[P, Coroutine[Any, Any, R]], /
    ) -> Task[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> Task[P, R, R]: ...
    @overload
    def task(
        self,
        *,
        name: str | None = None,
        tags: str | Header | Sequence[str | Header] = (),
        unique: bool | str | Header | Sequence[str | Header] | Unique | None = None,
        limit: Limit | Sequence[Limit] | None = None,
        fair: str | Header | Sequence[str | Header] | None = None,
        schedule: Cron | Every | None = None,
        **options: Unpack[TaskOptions],
    ) -> TaskDecorator: ...
    def task(
        self,
        function: Callable[..., Any] | None = None,
        *,
        name: str | None = None,
        tags: str | Header | Sequence[str | Header] = (),
        unique: bool | str | Header | Sequence[str | Header] | Unique | None = None,
        limit: Limit | Sequence[Limit] | None = None,
        fair: str | Header | Sequence[str | Header] | None = None,
        schedule: Cron | Every | None = None,
        **options: Unpack[TaskOptions],
    ) -> Any:
        """Register a sync or `async` function as a task. Use it with or without parentheses.

        A job can run more than once, after a failure or a crash, so its side effects must be idempotent.

        Args:
            name: the name by which workers find the task. Default: `module.function`.
            tags: the parameters or `Header`s whose values become tags, as in `tags="order_id"`.
            unique: the parameters or `Header`s that form a key, True for all parameters, `()` for none, or a
                `Unique`. Per key, one job runs and at most one waits.
            limit: a `Limit` on the running jobs, their rate or their order, or `limit.by("name")` for one per value.
                With a tuple of up to four, a job starts when all of them have room.
            fair: the parameters or `Header`s whose values take turns within a queue and priority, such as a tenant.
            schedule: a `Cron` or an `Every` at which workers enqueue the task, without arguments. The schedule has
                the task's name.
            options: see `TaskOptions`. They override the app's `defaults`.

        Raises:
            BadTask: a method, a generator, a nested function without `name`, or a name that is taken.
            BadName, BadOption: a value is invalid, a tag or a key names no parameter, or two options contradict
                each other.
        """
        sending, policy = split_options({**self._defaults, **options})

        def register(function: Callable[..., Any]) -> AnyTask:
            task = make_task(
                function,
                name,
                options=sending,
                policy=policy,
                tags=tags,
                namespace=self.namespace,
                unique=unique,
                limit=limit,
                fair=fair,
                enqueue=self._enqueue,
                enqueue_many=self.enqueue_many,
            )
            task._has_priority = "priority" in options  # noqa: SLF001
            if schedule is not None and task.name not in self._app_state.tasks:
                self.schedules._declare_task(task, schedule)  # noqa: SLF001
            return self._register(task, is_named=name is not None)

        return register if function is None else register(function)

    def _register(self, task: AnyTask, *, is_named: bool) -> AnyTask:
        state = self._app_state
        if (other := state.tasks.get(task.name)) is not None:
            raise BadTask(f"A task named {task.name!r} already exists: {other.function!r}. Give name=.")
        if (rule := task._key_rule) is not None:  # noqa: SLF001 -- not part of the public interface
            is_unique, is_fair = rule.select_unique is not None, rule.select_fair is not None
            state.gating.add(task.name, rule.limits, is_unique=is_unique, is_fair=is_fair)
        state.private_tasks.declare(task.name, is_private=bool(task.options.private))
        task._in_thread = self._in_any_thread  # noqa: SLF001
        task._declared_headers = self._hooks.headers  # noqa: SLF001
        task.signature.other_results = lambda: [each.signature.result_hint() for each in list(state.tasks.values())]
        state.tasks[task.name] = task
        state.origins.record()
        if not is_named and is_interactive(task.function):  # a given name may be that of a worker's task
            state.interactive_tasks.add(task.name)
        state.queues.add_tasks(task.options.queue)
        return task

    async def _in_any_thread(self, call: Callable[[], Any], /) -> Any:
        return await self._app_state.in_any_thread(call)

    @migration_hints.explain_options
    def consumer[R](
        self,
        queue: str,
        *,
        retries: int = 8,
        backoff: Backoff = Backoff(),
        keep: float | dt.timedelta = DEFAULT_KEEP,
        private: bool = False,
    ) -> Callable[[Callable[[Message], R]], Callable[[Message], R]]:
        """Register a sync or `async` function for the raw messages of a queue, from any sender.

        On RabbitMQ the queue is declared as durable without other arguments, unless `app.queue` sets a type.

        Args:
            queue: the queue to consume.
            retries, backoff: as for a task.
            keep, private: as for a task. They apply only to the messages that this app sends.

        Raises:
            BadTask: a method or a generator, or the queue already has a consumer.
            BadName, BadOption: a value is invalid.
        """
        options = Options(queue=queue, keep=keep, private=private)
        policy = Policy(retries=retries, backoff=backoff)

        def register(function: Callable[[Message], R]) -> Callable[[Message], R]:
            listener = make_listener(function, policy, options)
            if queue in self._app_state.listeners:
                raise BadTask(
                    f"Queue {queue!r} already has a consumer: {self._app_state.listeners[queue].function!r}."
                )
            warn_of_parameters(function)
            self._app_state.listeners[queue] = listener
            self._app_state.queues.add_consumer(queue)
            self._app_state.origins.record()
            return function

        return register

    def queue(self, name: str, *, type: QueueType | None = None) -> None:  # noqa: A002
        """Declare a queue that no task or consumer names, or a family of queues, or set a queue's type.

        Args:
            name: at most 180 bytes, without `*` and `#`. A prefix with a final `*`, as in "export-*", declares a
                family: jobs may go to any queue that begins with the prefix. A worker consumes such a queue only
                if `-q` names it.
            type: the type of a new queue on RabbitMQ. "quorum" is replicated, and is the default for a task's
                queue and a family. "classic" is durable without other arguments, and is the default for other queues.
                "plain-quorum" is a quorum queue as the RabbitMQ tutorials declare it; the server's delivery limit
                (20 on RabbitMQ 4) applies to it. Other brokers ignore the type.

        Raises:
            BadName, BadOption: a value is invalid.
        """
        self._app_state.queues.choose(name, type)
        self._app_state.origins.record()

    def header(self, name: str, *, in_unique_key: bool) -> None:
        """Declare whether a header tells unique calls apart. A unique call with an undeclared header is refused.

        Tracing headers need no declaration, nor does one that the task's `unique=` names.

        Args:
            name: as in `using(headers=...)` or an `on_enqueue` hook.
            in_unique_key: True makes the value part of every unique key of the app, as for a tenant. A missing header
                counts as None. With False, calls that differ in it are merged, as for a request id.

        Raises:
            BadOption: a value is invalid, or contradicts an earlier declaration.
        """
        name = name_of(Header(name))
        if not isinstance(in_unique_key, bool):
            raise BadOption(f"Header {name!r}: in_unique_key={in_unique_key!r:.80}: must be True or False.")
        if self._hooks.headers.setdefault(name, in_unique_key) != in_unique_key:
            raise BadOption(f"Header {name!r} is already declared with in_unique_key={not in_unique_key}. Keep one.")
        self._app_state.origins.record()

    def on_start[F: Callable[..., Any]](self, hook: F) -> F:
        """Run `hook` in each executor before its first job. It may be `async`, or return a context manager."""
        self._hooks.on_start.append(self._accept_hook(hook))
        return hook

    def _accept_hook[F: Callable[..., Any]](self, hook: F, argument: str = "") -> F:
        check_hook(hook, argument=argument)
        self._app_state.origins.record()
        return hook

    def on_stop[F: Callable[..., Any]](self, hook: F) -> F:
        """Run `hook`, sync or `async`, in each executor after its last job. A killed executor does not run it."""
        check_call(hook, "on_stop")
        self._hooks.on_stop.append(self._accept_hook(hook))
        return hook

    @overload
    def around[AroundHook: Callable[[CurrentJob], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]](
        self, hook: AroundHook, /, *, coroutines_only: bool = False
    ) -> AroundHook: ...
    @overload
    def around[AroundHook: Callable[[CurrentJob], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]](
        self, *, coroutines_only: bool = False
    ) -> Callable[[AroundHook], AroundHook]: ...
    def around(self, hook: Callable[[CurrentJob], Any] | None = None, *, coroutines_only: bool = False) -> Any:
        """Wrap each run of a task or a consumer in the context manager that `hook(job)` returns.

        The first hook is the outermost. A manager sees every exception and may replace it. If it suppresses one,
        the job is done and its result is None. A sync manager also wraps coroutines, which share a thread, so it
        must keep its state in context variables.

        Args:
            coroutines_only: skip sync functions. Without it, an async manager in an app with sync tasks or
                consumers is an error when the worker starts.

        Raises:
            BadTask: the hook lacks `@contextmanager` or `@asynccontextmanager`, or does not take one argument.
        """

        def register[F: Callable[..., Any]](hook: F) -> F:
            self._hooks.arounds.append(Around(self._accept_hook(hook, "the CurrentJob"), coroutines_only))
            return hook

        return register if hook is None else register(hook)

    def on_enqueue[EnqueueHook: Callable[[dict[str, Any]], object] | Callable[[dict[str, Any], JobCall], object]](
        self, hook: EnqueueHook
    ) -> EnqueueHook:
        """Call `hook(headers)` for each job that this program enqueues, to add JSON values to that dict.

        A hook that requires two positional arguments gets the `JobCall` as the second.

        If the hook raises, nothing is stored. `prepare` and `send` do not call it. `aenqueue` calls it in another
        thread, with the caller's context variables.

        Raises:
            BadTask: the hook is `async`, or takes neither one argument nor two. An enqueue raises it if the hook
                returns other headers.
        """
        self._hooks.on_enqueue.append(as_enqueue_hook(hook))
        self._app_state.origins.record()
        return hook

    @overload
    def on_dead[R](self, function: Callable[[DeadJob], R], /) -> Task[[DeadJob], R, Any]: ...
    @overload
    def on_dead[R](
        self, *, name: str | None = None, same_queue: bool = False, **options: Unpack[TaskOptions]
    ) -> Callable[[Callable[[DeadJob], R]], Task[[DeadJob], R, Any]]: ...
    def on_dead(
        self,
        function: Callable[[DeadJob], Any] | None = None,
        *,
        name: str | None = None,
        same_queue: bool = False,
        **options: Unpack[TaskOptions],
    ) -> Any:
        """Register a task that is enqueued with a `DeadJob` whenever a job or a raw message becomes a dead letter.

        Its job inherits the dead job's headers, and is private if that job is. Its own death triggers nothing.

        Args:
            name, options: as for `task`. A worker must consume its queue.
            same_queue: use the dead job's queue, which has a worker. After a raw message, `queue` still applies.

        Raises:
            BadTask: as for `task`, or the function does not take one argument.
            BadName, BadOption: a value is invalid.
        """
        sending, policy = split_options({**self._defaults, **options})
        register = functools.partial(
            self._add_death_handler, name=name, options=sending, policy=policy, same_queue=same_queue
        )
        return register if function is None else register(function)

    def _add_death_handler(
        self,
        function: Callable[[DeadJob], Any],
        *,
        name: str | None,
        options: Options,
        policy: Policy,
        same_queue: bool,
    ) -> AnyTask:
        task = make_task(
            function,
            name,
            options=options,
            policy=policy,
            tags=(),
            namespace=self.namespace,
            enqueue=self._enqueue,
            enqueue_many=self.enqueue_many,
        )
        task.signature.expect_one(DeadJob)
        self._register(task, is_named=name is not None)
        template, now = options.make_template(content_type="application/json", task=task.name), now_ms()
        expires_ms = None if (deadline := options.deadline(now)) is None else deadline - now
        is_integration = task.name in self._hooks.integration_tasks
        self._hooks.on_dead.append(DeathHandler(template, expires_ms, is_integration, same_queue or is_integration))
        return task

    # Enqueuing

    def _enqueue(self, messages: Sequence[Message]) -> list[Job[Any]]:
        """Enqueue calls that wait for no others. `Task.enqueue` calls this."""
        enqueuer = Enqueuer(self)
        return Job.of(enqueuer.send(enqueuer.with_headers(messages)), self, is_ours=True)

    def enqueue_many[R](self, prepared: Iterable[Prepared[R]]) -> list[Job[R]]:
        """Enqueue many calls in one batch. SQLite and PostgreSQL store all of them or none.

        The calls that they wait for are enqueued too, each once. Every broker stores a flow whole or not at all.

        Args:
            prepared: results of `task.prepare(...)`, of any tasks. The result has a job for each of them.

        Raises:
            UsageError: an item is not a prepared call.
            BrokerError: no job was stored. After `HandoverUncertain` some may be stored.
        """
        calls, has_flows = check_calls(prepared)
        if has_flows:
            graph, enqueuer = _graph_of(calls), Enqueuer(self)
            jobs = Job.of(graph.send(enqueuer.with_headers, enqueuer.send), self, is_ours=True)
            graph.mark_stored()
            return jobs
        jobs = self._enqueue([call.message for call in calls])
        for call in calls:
            force_setattr(call, "_stored_in", call.message.id)
        return jobs

    async def aenqueue_many[R](self, prepared: Iterable[Prepared[R]]) -> list[Job[R]]:
        """Enqueue many calls in one batch, without blocking the event loop. See `enqueue_many`."""
        calls, _ = check_calls(prepared)  # a generator may use the caller's objects, which belong to this thread
        return await self._app_state.in_any_thread(notices.from_here(self.enqueue_many), calls)

    def enqueue_in[R](self, connection: object, prepared: Iterable[Prepared[R]]) -> list[Job[R]]:
        """Enqueue jobs inside your own database transaction, so that they exist only if it commits.

        An idle worker notices them within a second of the commit. After an error of dibs, the transaction can
        continue. An error that ends it, such as a serialization failure, is raised as your driver's error.

        Args:
            connection: a connection to the database of this app's broker. For PostgreSQL, one of psycopg or psycopg2.
                For SQLite, one of `sqlite3`, and the URL needs `?share=1`. A SQLAlchemy session or connection works
                for both.
            prepared: results of `task.prepare(...)`.

        Raises:
            BadOption: this app's broker is neither SQLite nor PostgreSQL.
            UsageError: the connection is to another database, or is in autocommit mode without a transaction.
            JobExists: an id is taken. Nothing was stored, and the transaction is unchanged.
        """
        # Unlike `self.broker`, this declares no queues. That would wait for the caller's own write lock.
        broker, enqueuer = self._app_state.connection.broker, Enqueuer(self)
        send = functools.partial(enqueuer.send_with, functools.partial(broker.send_in, connection))
        calls, has_flows = check_calls(prepared)
        if has_flows:
            messages: Sequence[Message] = _graph_of(calls).send(enqueuer.with_headers, send)
        else:
            messages = send(enqueuer.with_headers([call.message for call in calls]))
        return Job.of(messages, self, is_ours=False)  # they do not exist until the caller commits

    async def aenqueue_in[R](self, connection: object, prepared: Iterable[Prepared[R]]) -> list[Job[R]]:
        """Enqueue jobs inside your own asynchronous PostgreSQL transaction. See `enqueue_in`.

        Args:
            connection: a connection of asyncpg, psycopg's `AsyncConnection`, or SQLAlchemy's `AsyncSession` or
                `AsyncConnection`.
            prepared: results of `task.prepare(...)`.
        """
        calls, _ = check_calls(prepared)  # a generator may use the caller's objects, which belong to this thread
        return await lend(connection, notices.from_here(lambda lent: self.enqueue_in(lent, calls)))

    def send(
        self,
        queue: str,
        body: Any,
        *,
        headers: Mapping[str, Any] | None = None,
        priority: int = DEFAULT_PRIORITY,
        delay: float | dt.timedelta | None = None,
        at: dt.datetime | None = None,
        expires: float | dt.timedelta | dt.datetime | None = None,
        id: str | UUID | None = None,  # noqa: A002
    ) -> str:
        """Publish a raw message and return its id. When this returns, the message is stored durably.

        Args:
            queue: a consumer's queue, or one declared with `app.queue`.
            body: bytes are sent unchanged, a str as UTF-8, and anything else as JSON.
            headers: JSON values. Names that begin with `dibs-` are reserved.
            priority, delay, at, expires, id: as for a task's `using`.

        Raises:
            UnknownQueue: the app does not name this queue.
            BadArguments: the body or a header has no JSON form.
            MessageTooLarge: the body or the headers are over a limit.
            BrokerError: the message was not stored. After `HandoverUncertain` it may be stored.
        """
        text_id = cast("str | None", id)  # `Options` converts a UUID
        options = Options(queue=queue, priority=priority, delay=delay, at=at, expires=expires, id=text_id)
        return Enqueuer(self).send_raw((body,), options, headers)[0]

    # Running

    def worker(
        self,
        *,
        queues: Sequence[str] = (),
        queue_order: Literal["turns", "strict"] = "turns",
        processes: int = 1,
        slots: int = 1,
        grace: float = 25.0,
        max_memory: int | None = None,
        max_jobs: int | None = None,
        metrics: str | None = None,
        log: Literal["text", "json"] = "text",
        import_path: str | None = None,
    ) -> EmbeddedWorker:
        """Run a worker in child processes for the duration of a `with` or `async with` block.

        Entering waits until the worker is ready. The worker repeats the imports that registered the tasks and hooks.
        It is restarted if it crashes, and exits if this process is killed. Inside a worker or a test's `Sandbox`,
        nothing is started.

        Args:
            queues: consume only these; by default all queues of the app.
            queue_order: "strict" takes a job of a queue only when the `queues` before it have none ready.
            processes: the number of executors.
            slots: how many jobs each executor runs at a time.
            grace: seconds that running jobs get when the block ends. Unfinished jobs are then killed and requeued.
            max_memory, max_jobs: replace an executor that uses this many MB, or has run this many jobs.
            metrics: serve `/metrics`, `/healthz` and `/readyz` at `"[HOST:]PORT"`.
            log: the format of the worker's log on standard error.
            import_path: the `module:app` that the worker imports instead, if the app needs a setup first.

        Raises:
            AppNotFound: the worker cannot import the app. The message has the traceback.
            UnknownTask, UsageError: importing the app does not register one of its tasks, or one of its hooks.
            BadOption, UnknownQueue: an option is invalid.
            BadURL, BrokerError: the broker is `memory://`, or refuses this app. An outage is only logged: entering
                returns after 5 seconds, and the worker keeps trying.
        """
        if log not in ("text", "json"):
            raise BadOption(f"log={log!r}: must be 'text' or 'json'.")
        if queue_order not in ("turns", "strict"):
            raise BadOption(f"queue_order={queue_order!r}: must be 'turns' or 'strict'.")
        if queue_order == "strict" and not (queues and isinstance(queues, Sequence)):
            raise BadOption("queue_order='strict' needs a list, the most urgent queue first: queues=['high', 'low'].")
        return EmbeddedWorker(
            self,
            self._app_state.origins,
            () if self._app_state.find_task else self._app_state.tasks,
            is_sandboxed=lambda: bool(APPS.sandboxes),
            url=self._app_state.connection.absolute_url,
            app=import_path,
            hook_names=self._hooks.names_in_worker,
            queues=queues,
            queue_order=queue_order,
            processes=processes,
            slots=slots,
            grace=grace,
            max_memory=max_memory,
            max_jobs=max_jobs,
            metrics=metrics,
            logs_json=log == "json",
        )

    def drain(self) -> list[Outcome]:
        """Run the ready jobs in this process and return their outcomes in order. For tests.

        Delayed jobs and retries that are not due stay in their queues. All hooks run as in a worker. Inside a
        running event loop, the jobs run in another thread. Outside tests, a failure is printed unless your own
        logging takes it.
        """
        outcomes: list[Outcome] = []
        drained = frozenset[str]()
        while self.declared() and not (queues := self._app_state.queues.in_use(self.broker)) <= drained:
            catalog = self.schedules._pack_catalog()  # noqa: SLF001
            gating, caller = self._app_state.gating, find_caller_loop()
            outcomes += drain(
                self.broker, sorted(queues), make_runner(self), self._hooks, gating, catalog=catalog, caller=caller
            )
            if not self._app_state.queues.families:  # otherwise a job may have used a new queue of a family
                break
            drained = queues
        return outcomes

    async def adrain(self) -> list[Outcome]:
        """Do as `drain`, with async tasks and the start and stop hooks on the caller's event loop.

        Sync tasks run in another thread. Jobs do not see the caller's context variables. Cancelling the call requeues
        a running async job, and waits for a running sync one.
        """
        return await on_this_loop(self.drain)

    # Results and operations

    def job(self, id: str | UUID) -> Job[Any]:  # noqa: A002
        """Return the job with this id, whichever program enqueued it. This call does not contact the broker.

        The job's result is decoded to the task's annotation if this app has the task. Otherwise it is plain JSON.

        Raises:
            BadName: the id is empty, is over 200 bytes or has control characters.
        """
        return Job(check_id(id), self)

    def read_result(self, task: str | None, result: bytes) -> Any:
        """Decode a task's stored result. Without the task, an object arrives as a dict."""
        known = self._app_state.tasks.get(task or "")
        return read_without_annotation(result) if known is None else known.signature.result.read_item(result)

    @guarded
    def jobs(
        self,
        *,
        limit: int = 50,
        after: str | None = None,
        timeout: float | None = None,
        **filters: Unpack[JobFilters],
    ) -> Page:
        """Return a page of the jobs that match all filters, newest first.

        Args:
            limit: the most jobs to return.
            after: `next` of the previous page, with the same filters.
            timeout: seconds after which a long search returns a partial page with `is_cut`; None for no limit.
                A broker that is silent until then, and for at least two seconds, causes a `BrokerError`.
            filters: `status` (one or several), `queue`, `task` (its full name), `reason` (of death), `error` (the id
                of a group of errors), `tags` (a dict; each value is exact, or a `Prefix`), and `since` and `until`
                (enqueued, started or ended between them; each is an aware datetime, or an age as seconds or a
                timedelta).

        Raises:
            BadOption: a filter, the limit or the cursor is invalid.
            BrokerError: the broker failed; `LedgerUnavailable` if it keeps no ledger.
        """
        timeout = _check_search_timeout(timeout)
        return within(timeout, lambda: search_jobs(self, limit=limit, after=after, timeout=timeout, **filters))

    async def ajobs(
        self,
        *,
        limit: int = 50,
        after: str | None = None,
        timeout: float | None = None,
        **filters: Unpack[JobFilters],
    ) -> Page:
        """Call `jobs` without blocking the event loop."""
        return await self._app_state.in_timed_thread(
            _check_search_timeout(timeout), lambda: self.jobs(limit=limit, after=after, timeout=timeout, **filters)
        )

    @property
    def control(self) -> Control:
        """The operator's commands: list queues and workers, pause, purge, and list, replay or drop dead letters."""
        return Control(self)

    @property
    def schedules(self) -> Schedules:
        """The periodic jobs: declare, add, pause, run, remove and list them."""
        return Schedules(self, self._app_state.schedules)

    # The registered tasks, hooks and queues

    @property
    def tasks(self) -> Mapping[str, AnyTask]:
        """The tasks by name."""
        return self._app_state.tasks

    @property
    def listeners(self) -> Mapping[str, Listener]:
        """The functions registered with `consumer`, by queue."""
        return self._app_state.listeners

    @property
    def hooks(self) -> tuple[tuple[Callable[[], Any], ...], tuple[Callable[[], Any], ...]]:
        """The `on_start` hooks and the `on_stop` hooks, in order."""
        return tuple(self._hooks.on_start), tuple(self._hooks.on_stop)

    @property
    def queue_names(self) -> frozenset[str]:
        """Every queue that this app names."""
        return self._app_state.queues.names

    def declared(self) -> list[Queue]:
        """Return every queue and every family of queues that this app names, with its type."""
        return self._app_state.queues.all()

    def get_task(self, name: str) -> AnyTask:
        """Return the task with this name, or raise `UnknownTask`."""
        tasks: Mapping[str, AnyTask] = self._app_state.tasks
        try:
            return tasks[name]
        except KeyError:
            known = ", ".join(sorted(tasks)) or "none"
            raise UnknownTask(f"This app has no task {name!r}; it has: {known}.") from None

    # The connection

    @property
    def broker(self) -> Broker:
        """The broker, with this app's queues declared. It is created at first use."""
        state = self._app_state
        if state.framework is not None and (transaction := state.framework.transactions.current()) is not None:
            declared = functools.partial(state.declared_broker, self.namespace)
            broker = cast("Broker", DeferredBroker(state.connection.broker, declared, transaction))
        else:
            broker = state.declared_broker(self.namespace)
        return state.conceal(broker) if state.is_in_command else broker

    @property
    def url(self) -> str:
        """The broker's URL. It includes the password, so do not log it."""
        return self._app_state.connection.url

    @sealed
    def use(self, url: str | None = None, *, may_create: bool | None = None, patience: float = math.inf) -> None:
        """Switch to another broker. `memory://` gives an empty one each time, for the next test.

        Args:
            url: None reconnects to the same broker.
            may_create: whether to create a missing SQLite file or PostgreSQL schema. By default, one that a URL names
                is created.
            patience: lowers `handover_timeout` to this many seconds.
        """
        self._app_state.connection.use(url, may_create=may_create, timeout=patience)
        self._app_state.queues.forget()

    @guarded
    def close(self) -> None:
        """Close the broker's connections; the next use opens them again. Safe to call twice."""
        self._app_state.connection.close()


class Registry:
    """The live apps of this process, for `dibs.testing` and for the warning about a second app. Oldest first."""

    def __init__(self) -> None:
        #: One function per open sandbox, outermost first. Each is called with every new app.
        self.sandboxes: list[Callable[[Dibs], None]] = []
        self._apps: weakref.WeakValueDictionary[int, Dibs] = weakref.WeakValueDictionary()
        self._numbers = itertools.count()

    def add(self, app: Dibs) -> None:
        """Register a new app, and put it into the open sandboxes."""
        self._apps[next(self._numbers)] = app
        for isolate in self.sandboxes:
            isolate(app)

    def all(self) -> list[Dibs]:
        """Return the apps. Other threads may add some meanwhile."""
        return [app for reference in self._apps.valuerefs() if (app := reference()) is not None]


APPS = Registry()


def set_framework(app: Dibs, framework: Framework) -> None:
    """Make an app follow a framework's transactions and login. Call this before `Dibs.__init__`."""
    app._app_framework = framework  # noqa: SLF001


def hooks_of(app: Dibs) -> Hooks:
    """Return all hooks of an app. For the rest of its state, see `dibs.client.state`."""
    return app._hooks  # noqa: SLF001


def make_runner(app: Dibs) -> Runner:
    """Return a new `Runner`, which runs the app's jobs in this process."""
    state = state_of(app)
    return Runner(
        state.tasks,
        state.listeners,
        hooks_of(app),
        fan_out=functools.partial(_fan_out, app),
        find_task=state.find_task,
        default_policy=app._default_policy,  # noqa: SLF001
        unknown_task_limit=app.unknown_task_limit,
        private_tasks=state.private_tasks,
    )


def _fan_out(
    app: Dibs, message: Message, write: WriteResult, rule: KeyRule | None, most_bytes: int, *, find_rule: FindRule
) -> FannedOut:
    """Return the outcome of a job whose result has placeholders. Its children pass the hooks as in an enqueue."""
    enqueuer = Enqueuer(app)
    return fan_out(
        message,
        write,
        rule,
        most_bytes,
        namespace=app.namespace,
        add_headers=enqueuer.with_headers,
        send=enqueuer.capture,
        find_rule=find_rule,
    )


def _check_keep_dead(value: object) -> float:
    rule = "above 0 seconds and at most 100 years, or None to keep dead letters for ever"
    if isinstance(value, bool):  # True would be one second
        raise BadOption(f"keep_dead={value}: must be a duration, not a bool. None keeps dead letters for ever.")
    return check_seconds("keep_dead", value, ABOVE_ZERO, 36_525 * 86_400, rule)


def _check_search_timeout(timeout: float | None) -> float | None:
    """Return the seconds that a search may take, or raise `BadOption`."""
    rule = "0 seconds or more, or None for no limit"
    return None if timeout is None else check_seconds("timeout", timeout, 0, math.inf, rule)


def _graph_of(calls: Sequence[Prepared[Any]]) -> CallGraph:
    return CallGraph(calls)
