"""Runs the ready jobs in this process, in place of a worker. For tests."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context
from queue import SimpleQueue
from threading import Event

import msgspec

from dibs.brokers.contract import Broker, Consumer, DrainCheck
from dibs.client.gating import Gating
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
from dibs.system.forks import PID

#: For a broker that pushes: seconds of silence before its queues are counted, and the longest wait for a counted job.
_SILENCE, _TIMEOUT = 0.1, 10.0
#: Seconds between two checks whether the draining thread has finished.
_POLL = 0.002


def drain(broker: Broker, queues: Sequence[str], runner: Runner, hooks: Hooks, gating: Gating) -> list[Outcome]:
    """Run the ready jobs of these queues and return their outcomes. See `Dibs.drain`."""
    stop = Event()
    if not _has_running_loop():
        return _drain(broker, queues, runner, hooks, gating, stop=stop)
    gate: SimpleQueue[bool] = SimpleQueue()
    with ThreadPoolExecutor(1, thread_name_prefix="dibs-drain") as thread:
        try:
            # The pool does not wait for a thread whose start Ctrl-C interrupted, so no job may run before the gate.
            outcomes = thread.submit(
                lambda: _drain(broker, queues, runner, hooks, gating, stop=stop) if gate.get() else []
            )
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
    broker: Broker, queues: Sequence[str], runner: Runner, hooks: Hooks, gating: Gating, *, stop: Event
) -> list[Outcome]:
    lifespan = Lifespan(hooks.on_start, hooks.on_stop)
    consumer = gating.consume(broker, queues, limit=1)
    context = copy_context()  # each job gets a copy, with the variables that the start hooks set
    try:
        with asyncio.Runner() as loop:
            loop.run(lifespan.start(), context=context)
            outcomes = []
            expected: set[str] = set()
            try:
                while not stop.is_set():
                    if delivery := _next(broker, consumer, queues):
                        outcome = _run(runner, hooks, loop, context, consumer, delivery=delivery)
                        outcomes.append(_comparable(outcome))
                        expected.discard(delivery.message.id)
                        expected.update(message.id for message in _ready_after(outcome))
                    elif expected:  # the broker may still be storing them, and `close` waits for that
                        expected.clear()
                        consumer.close()
                        consumer = gating.consume(broker, queues, limit=1)
                    else:
                        break
            finally:
                loop.run(lifespan.stop(), context=context)
            return outcomes
    finally:
        consumer.close()


def _ready_after(outcome: Outcome) -> Sequence[Message]:
    if isinstance(outcome, RetryIn) and not outcome.delay:
        return (outcome.message,)
    if isinstance(outcome, FannedOut):
        return outcome.children
    return outcome.follow_ups if isinstance(outcome, Dead) else ()


def _next(broker: Broker, consumer: Consumer, queues: Sequence[str]) -> Delivery | None:
    """Return the next ready delivery; None when the queues are empty."""
    is_pushed = broker.capabilities.pushes_deliveries
    deadline = time.monotonic() + _TIMEOUT
    is_empty = not is_pushed
    check = DrainCheck(broker, queues)
    while True:
        if received := consumer.receive(1):
            return received[0]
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
    runner: Runner, hooks: Hooks, loop: asyncio.Runner, context: Context, consumer: Consumer, *, delivery: Delivery
) -> Outcome:
    outcome: Outcome = Released()
    started = now_ms()
    try:
        if any(asked.receipt == delivery.receipt for asked in consumer.cancelled()):
            outcome = Cancelled()
        elif not isinstance(begun := runner.begin(delivery.message), Call):
            outcome = begun
        elif begun.is_async:
            outcome = _run_async(loop, begun, context.copy())
        else:
            outcome = context.copy().run(begun.run, Unwatched(), passing=(KeyboardInterrupt,))
        if isinstance(outcome, Dead):
            outcome = with_follow_ups(outcome, delivery.message, hooks.on_dead)
    except (KeyboardInterrupt, SystemExit):
        consumer.note([(delivery, Note(interrupted=Run(started, now_ms())))])
        raise
    finally:
        consumer.settle([(delivery, outcome)])
    if (entry := describe_failure(delivery.message, outcome)) is not None:
        write(entry)
    return outcome


def _run_async(loop: asyncio.Runner, call: Call, context: Context) -> Outcome:
    pid = PID.get()
    running: asyncio.Task[Outcome] | None = None

    async def run_or_resume() -> Outcome:
        nonlocal running
        if running is not None:
            return await running
        running = asyncio.current_task()
        return await call.arun(Unwatched(), passing=(KeyboardInterrupt,))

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
