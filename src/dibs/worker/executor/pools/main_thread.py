"""Lets the event loop and the sync functions of an executor with one slot take turns on the main thread.

Both kinds of task can then use what the import and the start hooks have made. While a sync function has the thread,
a spare thread runs the loop, so `run_coroutine_threadsafe` does not deadlock. The app's work on the loop may be
bound to a thread, so each move asks whether there is any.
"""

import asyncio
import selectors
import signal
from collections.abc import Callable, Collection
from typing import Any

from dibs.execution.hooks import name_of
from dibs.worker.executor.executor import end_with
from dibs.worker.executor.greenlets import SimpleQueue, start_new_thread
from dibs.worker.executor.runs.isolation import loop_slot

#: How often the loop tries to move, and the seconds between two attempts. A TLS connection that a job has just closed
#: is work for a moment.
_ATTEMPTS, _PAUSE = 25, 0.01
#: The loop's own wake-up socket, and the executor's link to its supervisor.
_OWN_DESCRIPTORS = 2


class MainThread:
    """Create it before the loop, because sync functions keep the view of asyncio that the import has left."""

    def __init__(self) -> None:
        #: The running loop and the current loop of the side that does not have the thread.
        self._other_view = asyncio._get_running_loop(), dict(_current_loop())  # noqa: SLF001 -- in `asyncio.__all__`
        #: Whether the spare thread has the loop.
        self.is_free = False
        #: The function that names what prevents the requested move, and the future for that answer.
        self._move: tuple[Callable[[], str], asyncio.Future[str]] | None = None
        self._is_closed = False
        self._has_spare_thread = False
        self._lent: SimpleQueue[None] = SimpleQueue()
        #: The calls for the main thread. None gives it the loop back.
        self._calls: SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]] | None] = SimpleQueue()

    def run(self, loop: asyncio.AbstractEventLoop, run_loop: Callable[[], None]) -> None:
        """Serve the loop and the calls until `close`. `run_loop` runs the loop until it is stopped."""
        while True:
            self._run_until_moved(run_loop)
            if self._is_closed:
                return
            if not self._has_spare_thread:
                start_new_thread(self._keep_running, (run_loop,))
                self._has_spare_thread = True
            self._lent.put(None)
            while (submitted := self._calls.get()) is not None:
                try:
                    result = self.call_as_sync(submitted[0])
                except BaseException as error:  # noqa: BLE001 -- the slot would hold its job forever
                    end_with(error)
                loop.call_soon_threadsafe(_resolve, submitted[1], result)

    def close(self, loop: asyncio.AbstractEventLoop) -> None:
        """Make `run` return."""
        self._is_closed = True
        loop.stop()

    async def move_loop(self, find_work: Callable[[], str]) -> str:
        """Move the running loop to the other thread and return "", or return the work that keeps it here."""
        loop, work = asyncio.get_running_loop(), ""
        for _ in range(_ATTEMPTS):
            self._move = find_work, (answer := loop.create_future())
            loop.stop()  # only a stopped loop shows all its work
            if not (work := await answer):
                break
            await asyncio.sleep(_PAUSE)
        return work

    def submit[T](self, call: Callable[[], T]) -> asyncio.Future[T]:
        """Make a call on the main thread, which must be free."""
        outcome: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._calls.put((call, outcome))
        return outcome

    def call_as_sync[T](self, call: Callable[[], T]) -> T:
        """Make a call that does not see the executor's loop. Loops that such calls set stay hidden from the rest."""
        self._swap_views()
        try:
            return call()
        finally:
            self._swap_views()

    @property
    def sync_loop(self) -> object:
        """The current loop of the sync functions, or None. Read it between their calls."""
        return self._other_view[1].get("_loop")

    def _swap_views(self) -> None:
        (running, saved), current = self._other_view, _current_loop()
        self._other_view = asyncio._get_running_loop(), dict(current)  # noqa: SLF001
        asyncio._set_running_loop(running)  # noqa: SLF001 -- Playwright's sync API leaves its loop marked as running
        current.clear()
        current.update(saved)

    def _run_until_moved(self, run_loop: Callable[[], None]) -> None:
        while not self._is_closed:
            run_loop()  # also returns when a job stops the loop
            if self._move is not None:
                (find_work, answer), self._move = self._move, None
                _resolve(answer, work := find_work())
                if not work:
                    self.is_free = not self.is_free
                    return

    def _keep_running(self, run_loop: Callable[[], None]) -> None:
        try:
            while True:
                self._lent.get()
                self._run_until_moved(run_loop)
                self._calls.put(None)
        except BaseException as error:  # noqa: BLE001 -- the main thread would wait for the loop forever
            end_with(error)


def _resolve[T](future: asyncio.Future[T], result: T) -> None:
    if not future.cancelled():
        future.set_result(result)


def _current_loop() -> dict[str, Any]:
    """Return the variables from which `asyncio.get_event_loop` answers on this thread."""
    return getattr(loop_slot(), "__dict__", {})


class LoopWork:
    """Names the work that the app has on the running loop.

    asyncio has a public list only of its tasks. A loop that lacks the other lists, as uvloop does, is taken to have
    work once an async job has run on it.
    """

    def __init__(self) -> None:
        self._loop: Any = asyncio.get_running_loop()
        self._had_handlers = False
        self.has_run_job = False

    def note_signals(self) -> None:
        """Check for uvloop's handlers, which are its methods. Call this before the executor sets its own."""
        handlers = map(signal.getsignal, signal.valid_signals())
        self._had_handlers = any(getattr(each, "__self__", None) is self._loop for each in handlers)

    def find_task(self, own_tasks: Collection[object]) -> str:
        """Name a task of the app, or return "" if there is none."""
        names = [name_of(task.get_coro()) for task in asyncio.all_tasks(self._loop) if task not in own_tasks]
        return f"the asyncio task {min(names)}" if names else ""

    def find_other(self) -> str:
        """Describe other work of the stopped loop, or return "" if there is none."""
        loop = self._loop
        if self._had_handlers or getattr(loop, "_signal_handlers", None):
            return "a signal handler"
        if not (hasattr(loop, "_ready") and hasattr(loop, "_scheduled")):
            return f"work that {type(loop).__module__} does not show" if self.has_run_job else ""
        # Each stop leaves the default loop of Windows a callback of its own.
        ready = [each for each in loop._ready.copy() if getattr(each._callback, "__self__", None) is not loop]  # noqa: SLF001
        if not all(handle.cancelled() for handle in (*ready, *loop._scheduled)):  # noqa: SLF001
            return "a timer or a callback"
        selector = getattr(loop, "_selector", None)
        if isinstance(selector, selectors.BaseSelector) and len(selector.get_map()) > _OWN_DESCRIPTORS:
            return "a connection or a server"
        return ""
