"""The apps that the workers run. Their tasks record each run, and fail or crash as planned."""

import asyncio
import ctypes
import os
import resource
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from dibs.app import Dibs
from dibs.checkpoint import Checkpoint
from dibs.current import current_job
from dibs.errors import LedgerUnavailable
from dibs.model.backoff import Backoff
from dibs.model.message import new_id
from dibs.outcome import Retry
from dibs.steps import step
from dibs.stream import Stream
from dibs.task import AnyTask, Task
from dibs.tools.chaos.plan import ITEM, PlannedJob
from dibs.tools.harness.event_log import EventWriter

#: Prefixes every name in the broker, so that other applications' data is not touched.
NAMESPACE = "dibs-chaos"
#: The queue for sync functions, and the queue for coroutines.
SYNC, ASYNC = "plain", "async"
#: A short backoff, so that the run does not wait long for retries.
SOON = Backoff(first=0.2, limit=1.0)
#: Seconds between the records of a running job. They show how long a killed run lasted.
PULSE = 0.05
#: After the last fault, a file of this name exists beside the event logs' directory.
CALM = "calm"

#: This app has an async task, so its executors run every job on or beside an event loop.
app = Dibs(namespace=NAMESPACE, handover_timeout=5.0)
#: This app has none, so its executors run one job at a time on the main thread, or several on threads.
plain_app = Dibs(namespace=NAMESPACE, handover_timeout=5.0)
OUTPUT = Stream[str]("output")
EVENTS = EventWriter.from_environment()


@app.on_start
@plain_app.on_start
def get_ready() -> None:
    """Record that an executor is about to receive jobs."""
    EVENTS.write("ready")


def _task[**P, R](*, retries: int = 8) -> Callable[[Callable[P, R]], Task[P, R, R]]:
    def register(function: Callable[P, R]) -> Task[P, R, R]:
        plain_app.task(queue=SYNC, retries=retries, backoff=SOON)(function)
        made: Task[P, R, R] = app.task(queue=SYNC, retries=retries, backoff=SOON)(function)
        return made

    return register


@_task()
def work(seconds: float) -> None:
    """Sleep for `seconds`."""
    with recorded() as run:
        for pause in _pulses(seconds, run):
            time.sleep(pause)


@app.task(queue=ASYNC, backoff=SOON)
async def awork(seconds: float) -> None:
    """Sleep for `seconds` without blocking the event loop, and write items that name the run."""
    with recorded() as run:
        for count, pause in enumerate(_pulses(seconds, run)):
            _write(f"{run} {count}")
            await asyncio.sleep(pause)
        _write(f"{run} end")


@_task()
def saving(items: int, *, last: Checkpoint[int] = Checkpoint(0)) -> None:
    """Record and write each item, and then save its number. After the last fault, items take no time."""
    with recorded() as run:
        for item in range(last.value + 1, items + 1):
            if not EVENTS.directory.with_name(CALM).exists():
                time.sleep(ITEM)
            EVENTS.write("item", current_job().id, run=run, detail=str(item))
            _write(str(item))
            last.save(item)


@step(by="number")
def pay(number: int, run: str) -> str:
    """Return the run that has called it."""
    del number
    time.sleep(PULSE)
    return run


@_task()
def stepping(steps: int) -> None:
    """Call steps, and record for each which run has paid for it. After a third of them, fail once."""
    with recorded() as run:
        for number in range(steps):
            try:
                payer = pay(number, run)
            except LedgerUnavailable:  # the other checks work with `ledger=off`
                time.sleep(PULSE)
                EVENTS.write("pulse", current_job().id, run=run)
                continue
            EVENTS.write("step", current_job().id, run=run, detail=payer)
            if number == steps // 3 and current_job().attempt == 1:
                raise Retry(delay=0.1)


@_task()
def flaky(how: str) -> None:
    """Fail on the first run, with an exception or by requesting a retry. Only that run writes an item."""
    with recorded():
        if current_job().attempt == 1:
            _write("void")
            if how == "retry":
                raise Retry(delay=0.1)
            raise ValueError("The first run of this job fails.")


@_task(retries=1)
def hopeless() -> None:
    """Fail on every run."""
    with recorded():
        raise ValueError("Every run of this job fails.")


@_task()
def killer(how: str) -> None:
    """Kill the executor, once."""
    with recorded():
        die_once(how)


@_task()
def poison(how: str) -> None:
    """Kill the executor on every run."""
    with recorded():
        _die(how)


def call_of(order: PlannedJob) -> tuple[AnyTask, tuple[Any, ...]]:
    """Return the task and the arguments for a planned job."""
    match order.kind:
        case "async":
            return awork, (order.seconds,)
        case "saving":
            return saving, (order.items,)
        case "long" if order.series is None:
            return stepping, (round(order.seconds / PULSE),)
        case "flaky":
            return flaky, (order.how,)
        case "hopeless":
            return hopeless, ()
        case "killer":
            return killer, (order.how,)
        case "poison":
            return poison, (order.how,)
        case _:
            return work, (order.seconds,)


@contextmanager
def recorded() -> Iterator[str]:
    """Record a run's start and end, and yield its id. A killed run has no end."""
    job, run = current_job().id, new_id()
    EVENTS.write("start", job, run=run)
    try:
        yield run
    except BaseException:
        EVENTS.write("fail", job, run=run)
        raise
    EVENTS.write("end", job, run=run)


def _write(item: str) -> None:
    with suppress(LedgerUnavailable):  # the other checks work with `ledger=off`
        OUTPUT.write(item)


def _pulses(seconds: float, run: str) -> Iterator[float]:
    """Yield pauses that add up to `seconds`, and record a pulse between them."""
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > PULSE:
        yield PULSE
        EVENTS.write("pulse", current_job().id, run=run)
    yield max(0.0, left)


def die_once(how: str) -> None:
    """Kill the executor, unless an earlier run of this job did."""
    try:
        (EVENTS.directory.parent / f"killed-{current_job().id}").mkdir()
    except FileExistsError:
        return
    _die(how)


def _die(how: str) -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # avoids a hundred core files
    match how:
        case "exit":
            os._exit(7)
        case "segfault":
            ctypes.string_at(0)
        case _:
            os.kill(os.getpid(), signal.SIGKILL)
