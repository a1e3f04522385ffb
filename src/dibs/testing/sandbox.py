"""The object through which a test inspects jobs, runs them and moves time."""

import datetime as dt
import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any, Literal, Self, get_args

from dibs.app import APPS, Dibs
from dibs.brokers.contract import Broker
from dibs.client.connection import LazyBroker
from dibs.client.django_blocks import watch_test_blocks
from dibs.client.state import state_of
from dibs.errors import BadOption, UnknownTask, UsageError
from dibs.execution.caller_loop import on_this_loop
from dibs.model import message
from dibs.model.keyring import KEYRING
from dibs.model.message import Message
from dibs.model.serialization.encrypted import Encrypted
from dibs.outcome import Outcome
from dibs.task import AnyTask
from dibs.testing.clock import Clock, to_ms
from dibs.testing.enqueued import DjangoTask, EnqueuedJob, describe, format_call, name_arguments, name_of_task
from dibs.testing.ticks import Ticker, add_scheduled_apps
from dibs.testing.worker import InlineWorker

Failures = Literal["report", "raise", "ignore"]

#: The most jobs that a failed assertion lists.
_LISTED = 20


class Sandbox:
    """A context manager that gives each app of this process its own empty in-memory broker.

    Use it in `with` or `async with`. It covers all threads, and apps that are created inside it. `app.worker()`
    starts nothing, and `app.use()` takes effect only afterwards. Sandboxes can be nested. Jobs do not see the context
    variables of the test. If no key for secrets is set, it has a temporary one.

    Args:
        eager: the initial value of `eager`.
        failures: the initial value of `failures`.
        interrupts: the initial value of `interrupts`.
        in_test_transaction: the initial value of `in_test_transaction`.
    """

    def __init__(
        self,
        *,
        eager: bool = False,
        failures: Failures = "report",
        interrupts: bool = False,
        in_test_transaction: bool = False,
    ) -> None:
        self.failures = failures
        self._worker = InlineWorker(is_eager=eager, interrupts=interrupts, in_test_transaction=in_test_transaction)
        self._clock = Clock()
        self._exits: ExitStack | None = None

    def __enter__(self) -> Self:
        if self._exits is not None:
            raise UsageError("This sandbox is already open. Create another Sandbox() to nest them.")
        self._worker, self._clock, self._exits = self._new_worker(), Clock(), ExitStack()
        self._exits.enter_context(_isolated(self._worker, self._clock))
        self._exits.enter_context(KEYRING.with_temporary_key())
        self._exits.callback(self._worker.transactions.close)
        watch_test_blocks()
        return self

    def __exit__(self, *raised: object) -> None:
        exits, self._exits = self._exits, None
        if exits is None:
            return
        with exits:
            jobs = self._failed_jobs()
        self._worker = self._new_worker()  # frees the databases, although a test may keep the sandbox
        if jobs and self.failures == "raise" and raised[0] is None:
            reports = [f"Job {job.id} of task {job.task} failed:\n{job.error}" for job in jobs[:_LISTED]]
            raise AssertionError("\n".join(reports))
        for job in jobs:
            logging.getLogger("dibs.job").warning("job failed job=%s task=%s\n%s", job.id, job.task, job.error)

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, *raised: object) -> None:
        self.__exit__(*raised)

    @property
    def failures(self) -> Failures:
        """What happens when the sandbox closes, if a job has failed and has not succeeded since.

        "report" logs its error, and the pytest fixture lists it even if the test passes. "raise" fails the test with
        an `AssertionError`. "ignore" is for a test that expects the failure. Assign to it at any time.
        """
        return self._failures

    @failures.setter
    def failures(self, value: Failures) -> None:
        if value not in get_args(Failures):
            raise BadOption(f"failures={value!r}: must be 'report', 'raise' or 'ignore'.")
        self._failures: Failures = value

    @property
    def eager(self) -> bool:
        """Whether every enqueue runs the ready jobs before it returns. Assign to it at any time.

        Delays and retries still wait for `advance`. A job that another job enqueues runs after that job, or when
        that job waits for its result.
        """
        return self._worker.is_eager

    @eager.setter
    def eager(self, value: bool) -> None:
        self._worker.is_eager = value

    @property
    def interrupts(self) -> bool:
        """Whether each step, and each `Checkpoint.save` that changes a value, interrupts the job. It can be set.

        The job then continues in a new run, as after a deployment, so one test resumes it at every point.
        """
        return self._worker.interrupts

    @interrupts.setter
    def interrupts(self, value: bool) -> None:
        self._worker.interrupts = value

    @property
    def in_test_transaction(self) -> bool:
        """Whether the test runs inside a transaction of SQLAlchemy that is never committed. Set it before an enqueue.

        A job then counts as committed when the application's own session or outermost savepoint commits. Outside
        these, it counts at once. Django's `TestCase` does not need this.
        """
        return self._worker.transactions.in_test_transaction

    @in_test_transaction.setter
    def in_test_transaction(self, value: bool) -> None:
        self._worker.transactions.in_test_transaction = value

    @property
    def now(self) -> dt.datetime:
        """The time on dibs' clock, in UTC. Assign an aware datetime to choose when the test starts.

        The clock follows the real time until the first use of `now` or `advance`. Then only the test moves it.
        """
        self._check_open()
        return dt.datetime.fromtimestamp(self._clock.stop() / 1000, dt.UTC)

    @now.setter
    def now(self, moment: dt.datetime) -> None:
        self._check_open()
        self._clock.set(to_ms(moment))

    def enqueued(self, task: AnyTask | DjangoTask | str | None = None) -> list[EnqueuedJob]:
        """Return the jobs that were enqueued in the sandbox, oldest first, including those that have ended.

        A retry, or a call that was merged into a unique job, adds nothing. A purged or dropped job is left out.

        Args:
            task: a task or its name. Default: all tasks, and raw messages.

        Raises:
            BadTask, UnknownTask: `task` is not a task, or no app has a task of that name.
        """
        return [job for _, job in self._find(task)]

    def assert_enqueued(self, task: AnyTask | DjangoTask | str, /, *args: Any, **kwargs: Any) -> EnqueuedJob:
        """Return the first job of `enqueued(task)` that has these arguments. Omitted ones match any value.

        Raises:
            AssertionError: there is no such job. The message lists the enqueued jobs.
            BadArguments: the task does not accept these arguments.
        """
        __tracebackhide__ = True
        name = name_of_task(task)
        for app, job in self._find(task):
            wanted = name_arguments(app, name, args, kwargs, with_defaults=False)
            if all(key in job.arguments and value == job.arguments[key] for key, value in wanted.items()):
                return job
        jobs = self.enqueued(task) or self.enqueued()
        lines = [format_call(job.task, (), job.arguments) if job.task else f"message to {job.queue}" for job in jobs]
        if len(lines) > _LISTED:
            lines[_LISTED:] = [f"and {len(lines) - _LISTED} more"]
        found = "\n  ".join(["Found:", *lines]) if lines else "There are no jobs."
        advice = self._worker.transactions.advice()
        if any(isinstance(value, Encrypted) for value in (*args, *kwargs.values())):
            advice += " Equal secrets have different tokens, so leave the secret out, and compare its .value."
        raise AssertionError(f"{format_call(name, args, kwargs)} was not enqueued.{advice} {found}")

    def drain(self) -> list[Outcome]:
        """Run the ready jobs of all apps, and the jobs that they enqueue. Return the outcomes in order.

        A job's exception is not raised here. It causes a retry or a dead letter, as in a worker.

        Raises:
            UsageError: a job gets no further under `interrupts`, or keeps snoozing without a delay.
        """
        self._check_open()
        self._worker.transactions.warn()
        return self._worker.drain()

    async def adrain(self) -> list[Outcome]:
        """Do as `drain`, on the test's event loop, so that jobs can use its connections. See `Dibs.adrain`."""
        return await on_this_loop(self.drain)

    def advance(self, duration: float | dt.timedelta, *, run: bool = True) -> list[Outcome]:
        """Move the clock forward, and run each job, retry and tick at its time. Return the outcomes in order.

        Args:
            duration: seconds or a timedelta.
            run: False runs nothing, as if the workers were down until the end. Schedules then enqueue what their
                `catch_up` asks for, and the next `drain` finds the jobs that have expired.

        Raises:
            BadOption: the duration is invalid.
            UsageError: a job keeps booking its next run by the real clock, which the sandbox does not move.
                See also `drain`.
        """
        self._check_open()
        self._worker.transactions.warn()
        end = self._clock.after(duration)
        add_scheduled_apps(self._worker)
        with closing(Ticker(self._worker)) as ticker:
            ticker.poll()
            if run:
                return self._run_until(end, ticker)
        self._clock.set(end)
        with closing(Ticker(self._worker)) as ticker:
            ticker.poll()
        return []

    async def aadvance(self, duration: float | dt.timedelta, *, run: bool = True) -> list[Outcome]:
        """Do as `advance`, and run the jobs as `adrain` does."""
        return await on_this_loop(lambda: self.advance(duration, run=run))

    def _run_until(self, end: int, ticker: Ticker) -> list[Outcome]:
        outcomes = self._worker.drain()
        while self._clock.stop() < end:
            ticks = ticker.poll()  # a job may have changed a schedule
            brokers = self._worker.brokers.copy().items()
            deadlines = [time for app, each in brokers for time in each.deadlines(state_of(app).queues.in_use(each))]
            self._clock.set(min([end, *ticks, *deadlines]))
            ticker.poll()
            outcomes += self._worker.drain()
        return outcomes

    def _new_worker(self) -> InlineWorker:
        return InlineWorker(
            is_eager=self.eager, interrupts=self.interrupts, in_test_transaction=self.in_test_transaction
        )

    def _find(self, task: object) -> list[tuple[Dibs, EnqueuedJob]]:
        self._check_open()
        if isinstance(task, str) and not any(task in app.tasks for app in APPS.all()):
            raise UnknownTask(f"No app has a task {task!r}. Pass the task itself, or import its module first.")
        name = None if task is None else name_of_task(task)
        self._worker.flush()
        self._worker.transactions.warn()
        history = [(app, job) for app, job in self._worker.history.copy() if name in {None, job.message.task}]
        return [(app, describe(app, job)) for app, job in history if not job.is_removed()]

    def _failed_jobs(self) -> list[Message]:
        return [] if self.failures == "ignore" else self._worker.failed_jobs()

    def _check_open(self) -> None:
        if self._exits is None:
            raise UsageError(
                "This sandbox is not open. Use it in a `with` block, or call self.enterContext(Sandbox()) in setUp."
            )


@contextmanager
def _isolated(worker: InlineWorker, clock: Clock) -> Iterator[None]:
    """Connect existing and new apps to the worker's brokers. Afterwards each app has its own broker again."""

    def isolate(app: Dibs) -> None:
        _connect(app, _SandboxConnection(app, worker))

    _isolate_all(isolate)
    outer_clock, message.clock = message.clock, clock
    try:
        yield
    finally:
        message.clock = outer_clock
        APPS.sandboxes.remove(isolate)
        for app in APPS.all():
            if isinstance(connection := state_of(app).connection, _SandboxConnection):
                _connect(app, connection.outer)


def _isolate_all(isolate: Callable[[Dibs], None]) -> None:
    """Isolate every app. Inside the generator, the loop's variable would keep one alive."""
    for app in APPS.all():
        isolate(app)
    APPS.sandboxes.append(isolate)


def _connect(app: Dibs, connection: LazyBroker) -> None:
    state_of(app).connection = connection
    state_of(app).queues.forget()


class _SandboxConnection(LazyBroker):
    def __init__(self, app: Dibs, worker: InlineWorker) -> None:
        super().__init__(
            "memory://",
            namespace=app.namespace,
            handover_timeout=1,
            may_declare=True,
            locator=lambda _, address: address,
        )
        self.outer = state_of(app).connection
        self._app = app
        self._worker = worker

    @property
    def broker(self) -> Broker:
        self._worker.flush()
        return self._worker.broker_of(self._app)

    def use(self, url: str | None, *, may_create: bool | None, timeout: float) -> None:
        """Configure the app for the time after the sandbox."""
        self.outer.use(url, may_create=may_create, timeout=timeout)

    def close(self) -> None:
        self.outer.close()
