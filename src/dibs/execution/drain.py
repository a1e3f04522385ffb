"""`app.drain()`: runs the ready jobs in this process, in place of a worker. For tests."""

import asyncio
import functools
import logging
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from contextvars import Context, copy_context
from queue import SimpleQueue
from threading import Event

import msgspec

from dibs.brokers.contract import Broker, Consumer, DrainCheck
from dibs.brokers.reconciling import MergeGuard, with_tasks
from dibs.client.gating import Gating
from dibs.current import RUNS_HERE
from dibs.errors import UsageError
from dibs.execution.caller_loop import CALLER_LOOP, CallerLoop, DrainCancelled
from dibs.execution.drain_watch import DrainWatch
from dibs.execution.earlier_steps import StepHost
from dibs.execution.exits import exit_child, is_from_signal
from dibs.execution.hooks import Hooks
from dibs.execution.lifespan import Lifespan
from dibs.execution.outcome_log import LogEntry, describe_failure, has_handlers, prints, write
from dibs.execution.run import Call, Unwatched
from dibs.execution.runner import Runner
from dibs.execution.thread_contexts import stop_inheritance
from dibs.ledger.job_info import Note, note_entries, note_step
from dibs.model.checkpoints import read_saved
from dibs.model.deaths import with_follow_ups
from dibs.model.message import Delivery, Message, now_ms
from dibs.model.stored_values import json_of
from dibs.operations.schedule_catalog import describe_late
from dibs.outcome import Cancelled, Dead, Done, FannedOut, Outcome, Released, RetryIn, Run
from dibs.schedules.registrations import Registration
from dibs.system.blocking import has_green_threads
from dibs.system.forks import PID
from dibs.system.polling import is_readable
from dibs.system.thread_stacks import calls, innermost_frames
from dibs.task import AnyTask
from dibs.text.logformat import indented

#: For a broker that pushes: seconds of silence before its queues are counted, and the longest wait for a counted job.
_SILENCE, _TIMEOUT = 0.1, 10.0
#: Seconds between two checks whether the draining thread has finished.
_POLL = 0.002
_TEST_RUNNERS = ("_pytest.runner", "unittest.case", "unittest.suite", "doctest")
#: How often a job may be interrupted, and how often it may snooze, with the same values in its checkpoints.
_SAME_INTERRUPTIONS, _SAME_SNOOZES = 100, 1_000
#: The most interruptions and snoozes of a job whose values are always new, such as the time.
_MOST_RERUNS = 10_000
#: Seconds between two checks for a batch, and the longest wait for one.
_BATCH_POLL, _BATCH_TIMEOUT = 0.01, 10.0
#: The exceptions that end a drain, instead of failing its job.
_PASSING = (KeyboardInterrupt, DrainCancelled)


def drain(
    broker: Broker,
    queues: Sequence[str],
    runner: Runner,
    hooks: Hooks,
    gating: Gating,
    *,
    catalog: bytes = b"",
    caller: CallerLoop | None = None,
) -> list[Outcome]:
    """Run the ready jobs of these queues and return their outcomes. See `Dibs.drain`.

    With a `catalog`, the waiting jobs are reconciled too. A sandbox needs none, because its code does not change.
    Coroutines run on the loop of `caller`, or else on a new one.
    """
    stop_inheritance()
    stop = Event()
    work = functools.partial(_drain, broker, queues, runner, hooks, gating, catalog=catalog, caller=caller, stop=stop)
    if not _has_running_loop():
        return work()
    if has_green_threads():
        raise UsageError("Under gevent or eventlet, app.drain() cannot run beside an event loop or another drain().")
    go_ahead: SimpleQueue[bool] = SimpleQueue()
    with ThreadPoolExecutor(1, thread_name_prefix="dibs-drain") as thread:
        try:
            # The pool does not wait for a thread whose start Ctrl-C interrupted, so no job may run before the
            # go-ahead.
            outcomes = thread.submit(lambda: work() if go_ahead.get() else [])
            go_ahead.put(True)
            while not outcomes.done():
                time.sleep(_POLL)  # a wait for a lock misses a signal that comes just before it, or to another thread
            return outcomes.result()
        finally:
            stop.set()  # Ctrl-C comes to the main thread; the job that runs can't be interrupted, but it is the last
            go_ahead.put(False)


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _drain(
    broker: Broker,
    queues: Sequence[str],
    runner: Runner,
    hooks: Hooks,
    gating: Gating,
    *,
    catalog: bytes,
    caller: CallerLoop | None,
    stop: Event,
) -> list[Outcome]:
    lifespan = Lifespan(hooks.on_start, hooks.on_stop)
    registration = Registration(started=now_ms(), queues=tuple(queues), catalog=catalog, is_burst=True)
    opened = ExitStack()

    def connect() -> tuple[Consumer, DrainReconciling | None]:
        opened.close()
        consumer = opened.enter_context(closing(gating.consume(broker, queues, limit=1)))
        if not catalog:
            return consumer, None
        return consumer, opened.enter_context(closing(DrainReconciling(consumer, runner, registration)))

    context = copy_context()  # each job gets a copy, with the variables that the start hooks set
    with opened, asyncio.Runner() as own_loop:  # in any case, sync tasks get it from `asyncio.get_event_loop()`
        consumer, reconciling = connect()
        loop = caller or _OwnLoop(own_loop)
        outcomes = []
        reruns = Reruns()
        expected: set[str] = set()
        with loop.running_hooks(lifespan, context):
            while not stop.is_set():
                if caller is not None:
                    caller.raise_if_cancelled()
                if reconciling is not None and not broker.capabilities.pushes_deliveries:
                    reconciling.catch_up()
                if delivery := _next(broker, consumer, queues, reconciling):
                    watch, own = _new_watch(broker, hooks, caller), context.copy()
                    own.run(CALLER_LOOP.set, caller)
                    message, outcome = _run(runner, hooks, loop, own, consumer, delivery=delivery, watch=watch)
                    _report(broker, message, outcome)
                    reruns.count(message, outcome, watch.steps and watch.steps.reused)
                    outcomes.append(_comparable(outcome))
                    expected.discard(message.id)
                    expected.update(ready.id for ready in _ready_after(outcome))
                elif expected:  # the broker may still be storing them, and `close` waits for that
                    expected.clear()
                    consumer, reconciling = connect()
                else:
                    break
        return outcomes


def _new_watch(broker: Broker, hooks: Hooks, caller: CallerLoop | None) -> Unwatched:
    """Return the watch for one run. Only the broker of a sandbox has `interrupts`."""
    interrupts = getattr(broker, "interrupts", False)
    host = StepHost(lambda: broker.ledger, hooks, has_log_ledger=not broker.capabilities.is_ledger_exact)
    return DrainWatch(caller, host, interrupts=interrupts, has_ledger=broker.capabilities.has_ledger)


def _ready_after(outcome: Outcome) -> Sequence[Message]:
    if isinstance(outcome, RetryIn) and not outcome.delay:
        return (outcome.message,)
    if isinstance(outcome, FannedOut):
        return outcome.children
    return outcome.follow_ups if isinstance(outcome, Dead) else ()


def _next(
    broker: Broker, consumer: Consumer, queues: Sequence[str], reconciling: DrainReconciling | None
) -> Delivery | None:
    """Return the next ready delivery; None when the queues are empty."""
    is_pushed = broker.capabilities.pushes_deliveries
    deadline = time.monotonic() + _TIMEOUT
    is_empty = not is_pushed
    check = DrainCheck(broker, queues)
    while True:
        is_reconciling = reconciling is not None and reconciling.poll()
        if received := consumer.receive(1):
            return received[0]
        if reconciling is not None and is_reconciling:
            reconciling.wait()
            deadline, is_empty = time.monotonic() + _TIMEOUT, not is_pushed
            check.reset()
            continue
        if is_readable(consumer, _SILENCE if is_pushed else 0.0):
            continue
        if received := consumer.receive(1):
            return received[0]
        if not is_pushed and consumer.timeout() == 0 and time.monotonic() <= deadline:
            continue  # it has not examined all waiting jobs yet
        if is_empty or time.monotonic() > deadline:
            return None
        # A delivery that was sent before the count arrives during one more wait.
        is_empty = check.poll()


def _run(
    runner: Runner,
    hooks: Hooks,
    loop: CallerLoop | _OwnLoop,
    context: Context,
    consumer: Consumer,
    *,
    delivery: Delivery,
    watch: Unwatched,
) -> tuple[Message, Outcome]:
    """Run and settle a job. Return its message with the newest checkpoints, and its outcome."""
    outcome: Outcome = Released()
    started, begun, private = now_ms(), None, runner.private_tasks
    running = [watch]
    try:
        RUNS_HERE.append(running)
        if any(asked.receipt == delivery.receipt for asked in consumer.cancelled()):
            outcome = Cancelled()
        elif not isinstance(begun := runner.begin(delivery.message), Call):
            outcome = begun
        elif begun.is_async:
            outcome = loop.run(functools.partial(begun.arun, watch, passing=_PASSING), context)
        else:
            outcome = context.run(begun.run, watch, passing=_PASSING)
        if isinstance(outcome, Dead):
            outcome = with_follow_ups(outcome, private.mark(delivery.message), hooks.on_dead)
        elif isinstance(outcome, Released):
            consumer.note([(delivery, Note(interrupted=Run(started, now_ms())))])
    except KeyboardInterrupt, SystemExit, DrainCancelled:
        consumer.note([(delivery, Note(interrupted=Run(started, now_ms())))])
        raise
    finally:
        with suppress(ValueError):  # Ctrl-C came first
            RUNS_HERE.remove(running)
        if isinstance(begun, Call) and begun.saver is not None:
            saved = msgspec.structs.replace(begun.saver.message, is_private=delivery.message.is_private)
            delivery = msgspec.structs.replace(delivery, message=saved)
        if watch.journal is not None:
            entries = watch.entries + watch.journal.take()
            if watch.entries and watch.journal.steps is not None:
                delivery, note = note_step(delivery, entries, watch.journal.steps.encode(), is_first=True)
            else:
                delivery, note = note_entries(delivery, entries)
            consumer.note([(delivery, note)])
        outcome = private.to_store(delivery.message, outcome)
        consumer.settle([(delivery, outcome)])
    return private.mark(delivery.message), outcome


def _report(broker: Broker, message: Message, outcome: Outcome) -> None:
    if (entry := describe_failure(message, outcome)) is not None:
        write(entry)
        if not hasattr(broker, "interrupts"):  # a sandbox reports its failures itself
            print_failure(entry)


class _OwnLoop:
    """Does as `CallerLoop`, with a loop that the draining thread runs itself."""

    def __init__(self, runner: asyncio.Runner) -> None:
        self._runner = runner

    @contextmanager
    def running_hooks(self, lifespan: Lifespan, context: Context) -> Iterator[None]:
        self._runner.run(lifespan.start(), context=context)
        try:
            yield
        finally:
            self._runner.run(lifespan.stop(), context=context)

    def run(self, function: Callable[[], Awaitable[Outcome]], context: Context) -> Outcome:
        pid = PID.get()
        running: asyncio.Task[Outcome] | None = None

        async def run_or_resume() -> Outcome:
            nonlocal running
            if running is not None:
                return await running
            running = asyncio.current_task()
            return await function()

        while True:
            try:
                return self._runner.run(run_or_resume(), context=context)
            except SystemExit as error:  # of a task that the job started; the job gets it when the loop continues
                if PID.get() != pid:
                    exit_child(error)
                if is_from_signal(error):
                    raise


def _comparable(outcome: Outcome) -> Outcome:
    """Remove the times, the new ids and the fixes of a result, so that tests can compare outcomes."""
    if isinstance(outcome, Dead):
        return msgspec.structs.replace(outcome, run=None, follow_ups=())
    if isinstance(outcome, Done) and outcome.result is not None:
        return Done(json_of(outcome.result), outcome.note)
    return outcome if isinstance(outcome, Released) else msgspec.structs.replace(outcome, run=None)


def print_failure(entry: LogEntry) -> None:
    """Write a failure to standard error, unless the program has its own place for it or is a test.

    In a worker, the supervisor prints failures.
    """
    with suppress(AttributeError, OSError, ValueError):  # the stream can be None, a stand-in, full or closed
        if _would_be_missed(entry) and not _is_test():
            sys.stderr.write(indented(f"{entry.text % entry.values}\n{entry.traceback}".rstrip()) + "\n")


def _would_be_missed(entry: LogEntry) -> bool:
    """Tell whether logging is not set up, or only for the terminal, whose handlers `outcome_log` skips."""
    logger = logging.getLogger("dibs.outcomes")
    if has_handlers() or not logger.propagate or not logger.isEnabledFor(entry.level):
        return False
    return not logger.hasHandlers() or (any(map(prints, logging.getLogger().handlers)) and sys.stderr.isatty())


def _is_test() -> bool:
    frames = (frame for top in innermost_frames().values() for frame in calls(top))
    return any(frame.f_globals.get("__name__") in _TEST_RUNNERS for frame in frames)


class Reruns:
    """Ends a drain in which a job snoozes or is interrupted for ever. Neither uses an attempt."""

    def __init__(self) -> None:
        self._by_job: Counter[str] = Counter()
        self._by_state: Counter[int] = Counter()

    def count(self, message: Message, outcome: Outcome, reused: int | None = None) -> None:
        """Note the end of a run, and raise `UsageError` if its job seems endless.

        `message` has the newest values. If the run has called a step, `reused` counts the saved results that it got.
        """
        is_snooze = isinstance(outcome, RetryIn) and outcome.is_snooze
        if not is_snooze and not isinstance(outcome, Released):
            return
        values = frozenset(read_saved(message.headers).stored().items())
        state = hash((message.id, is_snooze, values, reused))
        self._by_job[message.id] += 1
        self._by_state[state] += 1
        job, repeats, reruns = (
            f"Job {message.id} of task {message.task}",
            self._by_state[state],
            self._by_job[message.id],
        )
        if is_snooze and (repeats >= _SAME_SNOOZES or reruns >= _MOST_RERUNS):
            raise UsageError(
                f"{job} keeps snoozing and is due again at once, so the drain would never end. It has run "
                f"{reruns:,} times. Give Snooze a delay, or make the job's condition true before the drain."
            )
        if not is_snooze and repeats >= _SAME_INTERRUPTIONS and reused is not None:
            raise UsageError(
                f"{job} gets no further: {repeats} runs have used {reused} saved steps, and called the next one "
                "again. An argument of that step changes between runs, as a time does. Leave it out of the step's "
                "by=, or get it from an earlier step."
            )
        if not is_snooze and repeats >= _SAME_INTERRUPTIONS:
            raise UsageError(
                f"{job} gets no further: it was interrupted {repeats} times with the same values in its "
                "checkpoints. Each run must continue from the checkpoint's value, and must not reset it."
            )
        if reruns >= _MOST_RERUNS:
            raise UsageError(
                f"{job} has not ended after {reruns:,} interrupted runs. If each run saves a new value before it "
                "does any work, the job gets no further. Otherwise test it with fewer items."
            )


class DrainReconciling:
    """Applies changed declarations to the waiting jobs, on the calling thread. Close it before the consumer."""

    def __init__(self, consumer: Consumer, runner: Runner, registration: Registration) -> None:
        self._consumer = consumer
        self._runner = runner
        self._registration = registration
        self._reconciler = consumer.reconcile(registration)
        self._guard = MergeGuard(registration.started)
        self._asked: frozenset[str] = frozenset()
        #: Seconds of waiting since the last batch.
        self._waited = 0.0
        runner.on_load = self._declare

    def catch_up(self) -> None:
        """Wait for the passes that are due. On a broker that pushes, a pass may instead wait for `receive`."""
        while self.poll():
            self.wait()
            self._consumer.receive(0)

    def poll(self) -> bool:
        """Revise the batches that are there, and return whether more are worth waiting for."""
        reconciler = self._reconciler
        while batch := reconciler.take():
            revised = self._runner.revise_waiting(batch)
            reconciler.store(self._guard.choose(batch, revised, reconciler.standing))
            self._waited = 0.0
        if missing := reconciler.standing.missing - self._asked:
            self._asked |= missing
            self._runner.revise_waiting((), missing)
        self._runner.superseded = reconciler.standing.overruled
        return not reconciler.is_caught_up and self._waited < _BATCH_TIMEOUT

    def wait(self) -> None:
        """Wait a moment for news from the broker."""
        start = time.monotonic()
        is_readable(self._consumer, 0.0 if self._consumer.timeout() == 0 else _BATCH_POLL)
        self._waited += time.monotonic() - start

    def close(self) -> None:
        """Leave the rest to the workers."""
        self._reconciler.close()

    def _declare(self, task: AnyTask) -> None:
        self._registration = with_tasks(self._registration, {task.name: describe_late(task)})
        self._reconciler.update(self._registration)
