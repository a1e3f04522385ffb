"""A connection's event loop and its thread, usable in every phase of a process.

Python starts no thread while it finalizes. uWSGI's master gets one only when it waits for a result.
Callers then run the loop themselves for as long as they wait for it.
"""

import asyncio
import contextlib
import functools
import socket
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Any

from dibs.brokers.rabbitmq.amqp.shared_loop import LOOP_SCOPE, LoopScope
from dibs.process.threads import Pool
from dibs.process.uwsgi import is_uwsgi_master
from dibs.system.blocking import has_green_threads
from dibs.system.forks import PID

#: Seconds that a caller runs the loop before it checks again whether its wait is over.
_TURN = 0.002
#: How many wake-ups are merged into one.
WAKES = 4096

type _Running = tuple[asyncio.AbstractEventLoop | None, asyncio.Task[Any] | None]


class Loop(asyncio.SelectorEventLoop):
    """Runs one coroutine and those of its scopes to their ends, then closes."""

    _ssock: socket.socket

    def __init__(self, name: str) -> None:
        super().__init__()
        #: Closed together with the loop.
        self.resources = contextlib.ExitStack()
        #: False if the loop runs only inside `block`.
        self.has_thread = False
        self._io_thread = threading.Thread(target=self._run_to_end, name=name, daemon=True)
        self._pid = PID.get()
        self._turn = threading.Lock()
        self._lookups = Pool("dibs-lookup", is_daemon=True, keeps_idle=False)
        self._scope_tasks: set[asyncio.Task[None]] = set()

    def start(self, main: Coroutine[Any, Any, None]) -> None:
        """Run `main` in the background.

        Raises:
            RuntimeError: the system has no more threads.
        """
        self._main = self.create_task(main)
        try:
            if not is_uwsgi_master():
                self.start_thread()
        except RuntimeError:
            self._abort()
            raise

    def admit(self, scope: LoopScope, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start a link that shares this loop. Call this on the loop, in the scope's context."""
        task = self.create_task(scope.run(main()))
        self._scope_tasks.add(task)
        task.add_done_callback(self._scope_tasks.discard)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        """Start a task. In a scope, it is cancelled when the scope closes."""
        task = super().create_task(coro, **options)
        if (scope := LOOP_SCOPE.get()) is not None:
            scope.adopt(task)
        return task

    def call_at[*Ts](
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Start a timer. In a scope, it does nothing after the scope has closed."""
        if (scope := LOOP_SCOPE.get()) is not None:
            return super().call_at(when, functools.partial(scope.call, callback, *args), context=context)
        return super().call_at(when, callback, *args, context=context)

    def start_thread(self) -> bool:
        """Give the loop its thread, unless Python is exiting. Return whether it has one. Raises as `start` does."""
        with self._turn:
            if not (self.has_thread or sys.is_finalizing()):
                try:
                    self._io_thread.start()
                except RuntimeError as error:
                    if "interpreter shutdown" not in str(error):
                        raise
                else:
                    self.has_thread = True
        return self.has_thread

    @property
    def is_alive(self) -> bool:
        """Whether it still takes work. In a forked child it does not."""
        if self._pid != PID.get():  # after a fork from C, Python takes the parent's threads for alive
            return False
        return self._io_thread.is_alive() if self.has_thread else not self.is_closed()

    @property
    def is_main_running(self) -> bool:
        """False once the coroutine of `start` has ended. The thread stays for the open scopes."""
        return not self._main.done()

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on the loop's own thread."""
        return threading.get_ident() == self._io_thread.ident and self._io_thread.is_alive()

    def block(self, wait: Callable[..., bool], timeout: float) -> bool:
        """Return `wait(timeout=timeout)`, which waits for something that the loop does."""
        if not (self.has_thread or self.is_closed() or is_uwsgi_master()):  # it may have become a worker
            self.start_thread()
        if self.has_thread:
            return wait(timeout=timeout)
        deadline = time.monotonic() + timeout
        while not wait(timeout=0):
            with self._on_this_thread():
                if self.is_closed() or time.monotonic() >= deadline:
                    return False
                if not self.has_thread:  # another thread may have started it
                    self.run_until_complete(asyncio.sleep(_TURN))
        return True

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Log an error, except in a forked child, which at its exit would report the parent's tasks as pending."""
        if self._pid == PID.get():
            super().call_exception_handler(context)

    def join(self, timeout: float) -> None:
        """Wait until the coroutine has ended and the loop is closed."""
        if self.has_thread:
            self._io_thread.join(timeout)
        else:
            self.block(lambda **_: self._main.done(), timeout)
            self._abort()

    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> Any:
        """Look up a host without the default executor, which refuses work once the main thread has ended."""
        look_up = functools.partial(socket.getaddrinfo, *args, **kwargs)
        return look_up() if is_uwsgi_master() else await self._lookups.run(look_up)

    def _read_from_self(self) -> None:
        """Consume wake-ups with one read. asyncio reads until that fails, and each read gives the GIL away."""
        try:
            self._ssock.recv(WAKES)
        except BlockingIOError:
            return

    def _abort(self) -> None:
        with self._on_this_thread():
            if not self.is_closed():
                self._main.cancel()
                self._run_to_end()

    def _run_to_end(self) -> None:
        with (
            _hidden_from_other_greenlets(),
            self.resources,
            asyncio.Runner(loop_factory=lambda: self),
            contextlib.suppress(asyncio.CancelledError),
        ):
            try:
                self.run_until_complete(self._main)
            finally:
                while self._scope_tasks:
                    self.run_until_complete(asyncio.wait(self._scope_tasks))

    @contextlib.contextmanager
    def _on_this_thread(self) -> Iterator[None]:
        """Suspend the caller's own loop, if it has one: asyncio allows one running loop per thread."""
        with self._turn:
            outer = _swap_running(None, None)
            try:
                yield
            finally:
                _swap_running(*outer)


def _swap_running(loop: asyncio.AbstractEventLoop | None, task: asyncio.Task[Any] | None) -> _Running:
    """Set this thread's running loop and task, and return the former ones. The task also belongs to the thread."""
    old_loop = asyncio._get_running_loop()  # noqa: SLF001 -- these are exported for implementers of loops
    old_task = None if old_loop is None else asyncio.current_task(old_loop)
    if old_loop is not None and old_task is not None:
        asyncio._leave_task(old_loop, old_task)  # noqa: SLF001
    asyncio._set_running_loop(loop)  # noqa: SLF001
    if loop is not None and task is not None:
        asyncio._enter_task(loop, task)  # noqa: SLF001
    return old_loop, old_task


@contextmanager
def _hidden_from_other_greenlets() -> Iterator[None]:
    """Make a loop that runs in this block the running one only while this greenlet runs.

    Under gevent or eventlet, all threads are greenlets, and so are one thread to asyncio. Every greenlet would take
    the loop for its own. Django then refuses all queries, as it does in a coroutine.
    """
    if not has_green_threads():
        yield
        return
    greenlet = sys.modules["greenlet"]
    own, earlier = greenlet.getcurrent(), greenlet.gettrace()
    aside: _Running = None, None

    def swap(event: str, greenlets: tuple[Any, Any]) -> None:
        nonlocal aside
        if own in greenlets:
            aside = _swap_running(*aside)
        if earlier is not None:
            earlier(event, greenlets)

    greenlet.settrace(swap)
    try:
        yield
    finally:
        own = None
        if greenlet.gettrace() is swap:  # otherwise a later tracer calls this one
            greenlet.settrace(earlier)
