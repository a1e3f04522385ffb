"""Threads for the blocking broker calls of coroutines.

The event loop's own pool is small, and a silent broker must not block the name lookups and file access that use it.
"""

import contextlib
import contextvars
import functools
import sys
import threading
from collections import deque
from collections.abc import Callable
lazy import asyncio
lazy from concurrent.futures import Future

from dibs.model.names import CALL_THREAD
from dibs.process.deadlines import within
from dibs.system.blocking import has_green_threads
from dibs.system.forks import PerProcess

#: The most threads. Further calls wait for a free one.
_MOST = 64
#: Seconds after which an idle thread ends. The process's exit waits for it.
_IDLE_TIMEOUT = 0.05


async def in_thread[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function that blocks, without blocking the event loop. It sees the caller's context variables."""
    context = contextvars.copy_context()
    return await _POOL.get().run(lambda: context.run(function, *args, **kwargs))


async def in_timed_thread[T](timeout: float | None, call: Callable[[], T]) -> T:
    """Do as `in_thread` with a deadline. In an outage, calls without one may occupy all of their own threads."""
    context, pool = contextvars.copy_context(), _POOL if timeout is None else _TIMED_POOL
    return await pool.get().run(lambda: context.run(within, timeout, call))


def wrap_future[T](future: Future[T]) -> asyncio.Future[T]:
    """Do as `asyncio.wrap_future`, also under gevent and eventlet.

    Python does not wake the loop for a future that another greenlet of its own thread completes.
    """
    wrapped = asyncio.wrap_future(future)
    if has_green_threads():
        future.add_done_callback(lambda _: _wake(wrapped.get_loop()))
    return wrapped


def _wake(loop: asyncio.AbstractEventLoop) -> None:
    with contextlib.suppress(RuntimeError):  # it is closed
        loop.call_soon_threadsafe(lambda: None)


class Pool:
    """Threads that exist only while there is work.

    A `ThreadPoolExecutor` keeps its threads for ever, and refuses work once the main thread has ended.
    """

    def __init__(self, name: str, *, is_daemon: bool, keeps_idle: bool = True) -> None:
        """Without `keeps_idle`, no thread waits for work. After a fork from C, such a thread can crash the child."""
        self._name = name
        self._idle_timeout = _IDLE_TIMEOUT if keeps_idle else 0.0
        self._is_daemon = is_daemon
        self._lock = threading.RLock()  # entering a condition can be interrupted, and entering its lock cannot
        self._changed = threading.Condition(self._lock)
        self._calls: deque[Callable[[], None]] = deque()
        self._threads: set[threading.Thread] = set()
        self._idle = 0

    async def run[T](self, function: Callable[[], T]) -> T:
        """Call `function` on one of the threads, or on the caller's if Python cannot start any."""
        future: Future[T] = Future()
        if sys.is_finalizing() or not self._submit(functools.partial(resolve, future, function)):
            return function()
        return await wrap_future(future)

    def _submit(self, call: Callable[[], None]) -> bool:
        with self._lock:
            if len(self._calls) >= self._idle and len(self._threads) < _MOST:
                with contextlib.suppress(RuntimeError):  # no thread can start
                    thread = threading.Thread(target=self._serve, name=self._name, daemon=self._is_daemon)
                    thread.start()
                    self._threads.add(thread)
            if not self._threads:
                return False
            self._calls.append(call)
            self._changed.notify()
            return True

    def _serve(self) -> None:
        while call := self._next_call():
            call()
            del call  # an idle thread must not keep an app alive

    def _next_call(self) -> Callable[[], None] | None:
        with self._lock:
            self._idle += 1
            self._changed.wait_for(lambda: self._calls, self._idle_timeout)
            self._idle -= 1
            if self._calls:
                return self._calls.popleft()
            self._threads.discard(threading.current_thread())
            return None


_POOL = PerProcess(lambda: Pool(CALL_THREAD, is_daemon=False))
_TIMED_POOL = PerProcess(lambda: Pool(CALL_THREAD, is_daemon=False))


def resolve[T](future: Future[T], function: Callable[[], T]) -> None:
    """Call a function and give its outcome to the future, unless that is cancelled."""
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 -- raised again in the coroutine that waits
            future.set_exception(error)
