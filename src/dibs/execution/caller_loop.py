"""`adrain`: a drain runs on a thread, and its coroutines run on the event loop that awaits it.

    outcomes = await on_this_loop(app.drain)

Cancelling the call cancels the running coroutines. It then waits for the running sync job and the stop hooks.
"""

import asyncio
import math
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import contextmanager
from contextvars import Context, ContextVar
from typing import Any

from dibs.errors import UsageError
from dibs.execution.lifespan import Lifespan
from dibs.process.threads import resolve, wrap_future

#: Set on the thread of `on_this_loop`, and in its jobs. In a sandbox, a job that waits for a result starts a drain.
CALLER_LOOP: ContextVar[CallerLoop | None] = ContextVar("dibs-caller-loop", default=None)
#: Seconds between two checks whether the loop was closed under a waiting thread.
_POLL = 0.1
#: Seconds that a cancelled call waits, as a stopping worker does. A stuck job must not block the end of a test run.
_GRACE = 25.0


class DrainCancelled(asyncio.CancelledError):
    """Ends the drains of a cancelled call. Like Ctrl-C, it costs a job no attempt."""


async def on_this_loop[T](function: Callable[[], T]) -> T:
    """Call a function that drains, on a new thread and without the caller's context variables."""
    caller, context = CallerLoop(), Context()
    context.run(CALLER_LOOP.set, caller)
    result: Future[T] = Future()
    thread = threading.Thread(target=context.run, args=(resolve, result, function), name="dibs-drain", daemon=True)
    ended = wrap_future(result)
    thread.start()
    try:
        await asyncio.wait([ended])
    except asyncio.CancelledError:
        await caller.cancel(ended)
        if ended.exception() is None or isinstance(ended.exception(), DrainCancelled):
            raise
    finally:
        caller.is_awaited = False
        if result.done():
            thread.join()
    return ended.result()


def find_caller_loop() -> CallerLoop | None:
    """Return the loop for a drain that starts here. None outside `adrain`, and in a call that blocks that loop."""
    caller = CALLER_LOOP.get()
    return caller if caller and caller.is_awaited and caller.thread != threading.get_native_id() else None


class CallerLoop:
    """Create and cancel it on the loop. The draining threads call the other methods."""

    def __init__(self) -> None:
        self.thread = threading.get_native_id()
        self.is_awaited = True
        self._loop = asyncio.get_running_loop()
        self._awaiting = asyncio.current_task()
        self._is_cancelled = False
        self._is_abandoned = False
        self._tasks: set[asyncio.Task[Any]] = set()
        #: The tasks that have run their start hooks, and must still run the stop hooks.
        self._spared: set[object] = set()

    @property
    def is_cancelling(self) -> bool:
        """Whether the call was cancelled. A loop that ends cancels all tasks, and a job may notice that first."""
        return self._is_cancelled or (self._awaiting is not None and self._awaiting.cancelling() > 0)

    @contextmanager
    def running_hooks(self, lifespan: Lifespan, context: Context) -> Iterator[None]:
        """Run the start and stop hooks around the block. They share one task, as AnyIO's cancel scopes require."""
        started: Future[None] = Future()
        left: Future[None] = Future()

        async def run_hooks() -> None:
            await lifespan.start()
            self._spared.add(asyncio.current_task())
            started.set_result(None)
            await self._outlast(wrap_future(left))
            await lifespan.stop()

        stopped = self._submit(run_hooks, context)
        self._wait(started, stopped)
        try:
            yield
        finally:
            left.set_result(None)
            self._wait(stopped)

    def run[T](self, function: Callable[[], Coroutine[Any, Any, T]], context: Context) -> T:
        """Run a coroutine function in a task of its own, and return its result."""
        return self._wait(self._submit(function, context))

    def raise_if_cancelled(self) -> None:
        """Raise `DrainCancelled` if no further job may start."""
        if self._is_cancelled or self._loop.is_closed():
            raise DrainCancelled

    async def cancel(self, ended: asyncio.Future[Any]) -> None:
        """Cancel the jobs and start hooks. Then wait for `ended`, and for the drains that jobs have started."""
        self._is_cancelled = True
        for task in self._tasks - self._spared:
            task.cancel()
        waited = [ended, *self._tasks]
        deadline = self._loop.time() + _GRACE
        for each in waited:
            await self._outlast(each, deadline)
        if not all(each.done() for each in waited):
            self._is_abandoned = True
            for each in (ended, *self._tasks):
                each.cancel()
            raise UsageError(f"A job or an on_stop hook still runs {_GRACE:g} s after its drain was cancelled.")

    async def _outlast(self, future: asyncio.Future[Any], deadline: float = math.inf) -> None:
        """Wait for a future in spite of cancellations. AnyIO repeats one until its scope is left."""
        while not future.done() and self._loop.time() < deadline:
            try:
                await asyncio.wait([future], timeout=min(_GRACE, deadline - self._loop.time()))
            except asyncio.CancelledError:
                if self._is_abandoned:
                    raise

    def _submit[T](self, function: Callable[[], Coroutine[Any, Any, T]], context: Context) -> Future[T]:
        result: Future[T] = Future()

        def start() -> None:
            try:
                self.raise_if_cancelled()
                task = self._loop.create_task(function(), context=context)
            except BaseException as error:  # noqa: BLE001 -- also of a task factory; the waiting thread raises it
                result.set_exception(error)
                return
            self._tasks.add(task)
            task.add_done_callback(finish)

        def finish(task: asyncio.Task[T]) -> None:
            self._tasks.discard(task)
            self._spared.discard(task)
            if task.cancelled():
                result.set_exception(DrainCancelled())
            else:
                resolve(result, task.result)

        self._loop.call_soon_threadsafe(start)
        return result

    def _wait[T](self, *futures: Future[T]) -> T:
        while not self._loop.is_closed():
            for done in wait(futures, _POLL, FIRST_COMPLETED).done:
                return done.result()
        raise DrainCancelled
