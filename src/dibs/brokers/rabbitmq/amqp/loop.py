"""A connection's event loop and its thread, usable in every phase of a process.

Python starts no thread while it finalizes, and 3.12 none in an `atexit` handler. Callers then run the loop themselves
for as long as they wait for it.

Waking a thread costs more than most callbacks do. While the loop waits for events, another thread can therefore
borrow it for one callback: see `Loop.call`.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import os
import selectors
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Mapping
from typing import Any

from dibs.process.threads import Pool

#: Seconds that a caller runs the loop before it checks again whether its wait is over.
_TURN = 0.002
#: Seconds by which a timer may be late. A wait begins a moment after its length was computed from the first timer.
_SLACK = 0.001


class _LendingSelector(selectors.BaseSelector):
    """The default selector, with a lock that is free only while the loop waits for events."""

    def __init__(self) -> None:
        self._inner = selectors.DefaultSelector()  # not a base class, because gevent may replace it after the import
        self.lock = threading.Lock()
        self.lock.acquire()
        #: When the current wait ends at the latest.
        self.deadline = math.inf
        #: Whether descriptors were added since it began. Not every kind of selector notices that.
        self.has_changed = False

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.deadline = math.inf if timeout is None else time.monotonic() + timeout
        self.has_changed = False
        self.lock.release()
        try:
            return self._inner.select(timeout)
        finally:
            self.lock.acquire()

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        self.has_changed = True
        return self._inner.register(fileobj, events, data)

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return self._inner.unregister(fileobj)

    def modify(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        self.has_changed = True
        return self._inner.modify(fileobj, events, data)

    def get_map(self) -> Mapping[Any, selectors.SelectorKey]:
        return self._inner.get_map()

    def close(self) -> None:
        self._inner.close()


class Loop(asyncio.SelectorEventLoop):
    """Runs one coroutine to its end, then closes."""

    # asyncio's own: the callbacks that are due, the heap of timers, and the thread that may use the loop.
    _ready: deque[asyncio.Handle]
    _scheduled: list[asyncio.TimerHandle]
    _thread_id: int | None

    def __init__(self, name: str) -> None:
        self._lender = _LendingSelector()
        super().__init__(self._lender)
        #: A forked child must not write to the parent's sockets.
        self._pid = os.getpid()
        #: Closed together with the loop.
        self.resources = contextlib.ExitStack()
        #: False if the loop runs only inside `block`.
        self.has_thread = False
        self._io_thread = threading.Thread(target=self._run_to_end, name=name, daemon=True)
        self._turn = threading.Lock()
        self._lookups = Pool("dibs-lookup", is_daemon=True)

    def start(self, main: Coroutine[Any, Any, None]) -> None:
        """Run `main` in the background.

        Raises:
            RuntimeError: the system has no more threads.
        """
        self._main = self.create_task(main)
        if sys.is_finalizing():
            return
        try:
            self._io_thread.start()
        except RuntimeError as error:
            if "interpreter shutdown" not in str(error):
                self._abort()
                raise
        else:
            self.has_thread = True

    @property
    def is_alive(self) -> bool:
        """Whether it still takes work. In a forked child it does not."""
        return self._io_thread.is_alive() if self.has_thread else not self.is_closed()

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on the loop's own thread, or has borrowed the loop."""
        return threading.get_ident() in (self._io_thread.ident, self._thread_id) and self._io_thread.is_alive()

    def call(self, function: Callable[..., object], *arguments: Any) -> None:
        """Run a callback as `call_soon_threadsafe` does, but at once and on this thread if the loop is idle.

        Callbacks still run one at a time and in order. A signal handler that raises would leave one half done.

        Raises:
            RuntimeError: the loop is closed.
        """
        lender = self._lender
        if self._ready or os.getpid() != self._pid or not lender.lock.acquire(blocking=False):
            self.call_soon_threadsafe(function, *arguments)
            return
        outer, owner = asyncio._get_running_loop(), self._thread_id  # noqa: SLF001 -- see `_on_this_thread`
        try:
            self._thread_id = threading.get_ident()
            asyncio._set_running_loop(self)  # noqa: SLF001
            function(*arguments)
        except Exception as error:  # noqa: BLE001 -- as the loop does for its own callbacks
            self.call_exception_handler({"message": f"Exception in callback {function!r}", "exception": error})
        finally:
            asyncio._set_running_loop(outer)  # noqa: SLF001
            self._thread_id = owner
            has_earlier_timer = self._scheduled and self._scheduled[0].when() < lender.deadline - _SLACK
            must_wake = self._ready or lender.has_changed or has_earlier_timer
            lender.lock.release()
            if must_wake:
                self.call_soon_threadsafe(bool)

    def block(self, wait: Callable[..., bool], timeout: float) -> bool:
        """Return `wait(timeout=timeout)`, which waits for something that the loop does."""
        if self.has_thread:
            return wait(timeout=timeout)
        deadline = time.monotonic() + timeout
        while not wait(timeout=0):
            with self._on_this_thread():
                if self.is_closed() or time.monotonic() >= deadline:
                    return False
                self.run_until_complete(asyncio.sleep(_TURN))
        return True

    def join(self, timeout: float) -> None:
        """Wait until the coroutine has ended and the loop is closed."""
        if self.has_thread:
            self._io_thread.join(timeout)
        else:
            self.block(lambda **_: self._main.done(), timeout)
            self._abort()

    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> Any:
        """Look up a host without the default executor, which refuses work once the main thread has ended."""
        return await self._lookups.run(functools.partial(socket.getaddrinfo, *args, **kwargs))

    def _abort(self) -> None:
        with self._on_this_thread():
            if not self.is_closed():
                self._main.cancel()
                self._run_to_end()

    def _run_to_end(self) -> None:
        with self.resources, asyncio.Runner(loop_factory=lambda: self), contextlib.suppress(asyncio.CancelledError):
            self.run_until_complete(self._main)

    @contextlib.contextmanager
    def _on_this_thread(self) -> Iterator[None]:
        """Set the caller's own loop aside, if it has one: asyncio allows one running loop per thread."""
        with self._turn:
            outer = asyncio._get_running_loop()  # noqa: SLF001 -- exported for implementers of loops
            asyncio._set_running_loop(None)  # noqa: SLF001
            try:
                yield
            finally:
                asyncio._set_running_loop(outer)  # noqa: SLF001
