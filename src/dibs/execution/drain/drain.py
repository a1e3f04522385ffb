"""Runs the ready jobs in this process, in place of a worker. For tests."""

from __future__ import annotations

import asyncio
import functools
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from contextvars import Context, copy_context
from queue import SimpleQueue
from threading import Event

import msgspec

from dibs.brokers.contract import Broker, Consumer, DrainCheck
from dibs.client.gating import Gating
from dibs.errors import UsageError
from dibs.execution.drain.console import print_failure
from dibs.execution.drain.reconciling import DrainReconciling
from dibs.execution.drain.reruns import Reruns
from dibs.execution.exits import exit_child, is_from_signal
from dibs.execution.hooks import Hooks
from dibs.execution.lifespan import Lifespan
from dibs.execution.outcome_log import describe_failure, write
from dibs.execution.run import Call, Unwatched
from dibs.execution.runner import Runner
from dibs.ledger.job_info import Note
from dibs.model.deaths import with_follow_ups
from dibs.model.message import Delivery, Message, now_ms
from dibs.outcome import Cancelled, Dead, FannedOut, Outcome, Released, RetryIn, Run
from dibs.process.readable import is_readable
from dibs.schedules.registrations import Registration
from dibs.system.forks import PID
from dibs.system.green import has_green_threads

#: For a broker that pushes: seconds of silence before its queues are counted, and the longest wait for a counted job.
_SILENCE, _TIMEOUT = 0.1, 10.0
#: Seconds between two checks whether the draining thread has finished.
_POLL = 0.002


class _Interrupting(Unwatched):
    """The watch for `Sandbox.interrupts`."""

    def save(self, header: Callable[[], str] | None) -> bool:
        """Hand the job over if a value has changed."""
        return header is not None


def drain(
    broker: Broker, queues: Sequence[str], runner: Runner, hooks: Hooks, gating: Gating, *, catalog: bytes = b""
) -> list[Outcome]:
    """Run the ready jobs of these queues and return their outcomes. See `Dibs.drain`.

    With a `catalog`, the waiting jobs are reconciled too. A sandbox needs none, because its code does not change.
    """
    stop = Event()
    work = functools.partial(_drain, broker, queues, runner, hooks, gating, catalog=catalog, stop=stop)
    if not _has_running_loop():
        return work()
    if has_green_threads():
        raise UsageError("Under gevent or eventlet, app.drain() cannot run beside an event loop or another drain().")
    gate: SimpleQueue[bool] = SimpleQueue()
    with ThreadPoolExecutor(1, thread_name_prefix="dibs-drain") as thread:
        try:
            # The pool does not wait for a thread whose start Ctrl-C interrupted, so no job may run before the gate.
            outcomes = thread.submit(lambda: work() if gate.get() else [])
            gate.put(True)
            while not outcomes.done():
                time.sleep(_POLL)  # a wait for a lock misses a signal that comes just before it, or to another thread
            return outcomes.result()
        finally:
            stop.set()  # Ctrl-C comes to the main thread; the job that runs can't be interrupted, but it is the last
            gate.put(False)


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
    stop: Event,
) -> list[Outcome]:
    lifespan = Lifespan(hooks.on_start, hooks.on_stop)
    member = Registration(started=now_ms(), queues=tuple(queues), catalog=catalog, is_burst=True)
    opened = ExitStack()

    def connect() -> tuple[Consumer, DrainReconciling | None]:
        opened.close()
        consumer = opened.enter_context(closing(gating.consume(broker, queues, limit=1)))
        if not catalog:
            return consumer, None
        return consumer, opened.enter_context(closing(DrainReconciling(consumer, runner, member)))

    context = copy_context()  # each job gets a copy, with the variables that the start hooks set
    with opened, asyncio.Runner() as loop:
        consumer, reconciling = connect()
        loop.run(lifespan.start(), context=context)
        outcomes = []
        reruns = Reruns()
        expected: set[str] = set()
        try:
            while not stop.is_set():
                if reconciling is not None and not broker.capabilities.pushes_deliveries:
                    reconciling.catch_up()
                if delivery := _next(broker, consumer, queues, reconciling):
                    watch = _new_watch(broker)
                    message, outcome = _run(runner, hooks, loop, context, consumer, delivery=delivery, watch=watch)
                    _report(broker, message, outcome)
                    reruns.count(message, outcome)
                    outcomes.append(_comparable(outcome))
                    expected.discard(message.id)
                    expected.update(ready.id for ready in _ready_after(outcome))
                elif expected:  # the broker may still be storing them, and `close` waits for that
                    expected.clear()
                    consumer, reconciling = connect()
                else:
                    break
        finally:
            loop.run(lifespan.stop(), context=context)
        return outcomes


def _new_watch(broker: Broker) -> Unwatched:
    """Return the watch for one run. Only the broker of a sandbox has `interrupts`."""
    return _Interrupting() if getattr(broker, "interrupts", False) else Unwatched()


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
    loop: asyncio.Runner,
    context: Context,
    consumer: Consumer,
    *,
    delivery: Delivery,
    watch: Unwatched,
) -> tuple[Message, Outcome]:
    """Run and settle a job. Return its message with the newest checkpoints, and its outcome."""
    outcome: Outcome = Released()
    started, begun, private = now_ms(), None, runner.private_tasks
    try:
        if any(asked.receipt == delivery.receipt for asked in consumer.cancelled()):
            outcome = Cancelled()
        elif not isinstance(begun := runner.begin(delivery.message), Call):
            outcome = begun
        elif begun.is_async:
            outcome = _run_async(loop, begun, watch, context.copy())
        else:
            outcome = context.copy().run(begun.run, watch, passing=(KeyboardInterrupt,))
        if isinstance(outcome, Dead):
            outcome = with_follow_ups(outcome, private.mark(delivery.message), hooks.on_dead)
        elif isinstance(outcome, Released):
            consumer.note([(delivery, Note(interrupted=Run(started, now_ms())))])
    except (KeyboardInterrupt, SystemExit):
        consumer.note([(delivery, Note(interrupted=Run(started, now_ms())))])
        raise
    finally:
        if isinstance(begun, Call) and begun.saver is not None:
            saved = msgspec.structs.replace(begun.saver.message, is_private=delivery.message.is_private)
            delivery = msgspec.structs.replace(delivery, message=saved)
        outcome = private.to_store(delivery.message, outcome)
        consumer.settle([(delivery, outcome)])
    return private.mark(delivery.message), outcome


def _report(broker: Broker, message: Message, outcome: Outcome) -> None:
    if (entry := describe_failure(message, outcome)) is not None:
        write(entry)
        if not hasattr(broker, "interrupts"):  # a sandbox reports its failures itself
            print_failure(entry)


def _run_async(loop: asyncio.Runner, call: Call, watch: Unwatched, context: Context) -> Outcome:
    pid = PID.get()
    running: asyncio.Task[Outcome] | None = None

    async def run_or_resume() -> Outcome:
        nonlocal running
        if running is not None:
            return await running
        running = asyncio.current_task()
        return await call.arun(watch, passing=(KeyboardInterrupt,))

    while True:
        try:
            return loop.run(run_or_resume(), context=context)
        except SystemExit as error:  # of a task that the job started; the job gets it when the loop continues
            if PID.get() != pid:
                exit_child(error)
            if is_from_signal(error):
                raise


def _comparable(outcome: Outcome) -> Outcome:
    """Remove the times and the new ids, so that tests can compare outcomes."""
    if isinstance(outcome, Dead):
        return msgspec.structs.replace(outcome, run=None, follow_ups=())
    return outcome if isinstance(outcome, Released) else msgspec.structs.replace(outcome, run=None)
