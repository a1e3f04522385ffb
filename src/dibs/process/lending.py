"""Lends a coroutine's asynchronous object, such as a database connection, to blocking code.

    await lend(connection, lambda lent: lent.wait(lambda: lent.value.fetchval("SELECT 1")))

The blocking code runs in a thread, and the lending coroutine awaits each of its calls. Once that coroutine is
cancelled, no further call is made.
"""

import contextlib
import contextvars
import functools
import queue
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Future
from typing import Any
lazy import asyncio

from dibs.process.threads import resolve

_Call = Callable[[], Awaitable[Any]]


class Lent:
    """An asynchronous object in the hands of one thread."""

    def __init__(self, value: object, request: Callable[[_Call], None]) -> None:
        self.value: Any = value
        self._request = request
        self._answers: queue.SimpleQueue[tuple[Any, Exception | None]] = queue.SimpleQueue()

    def wait[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Have the lending coroutine await a call. Raises `CancelledError` if that coroutine has ended."""
        self._request(call)
        result: T
        result, error = self._answers.get()  # the loan's end is an answer too
        if isinstance(error, CancelledError):
            self.end()
        if error is not None:
            raise error
        return result

    async def serve(self, call: _Call) -> None:
        """Await a call, and pass its outcome to `wait`."""
        try:
            self._answers.put((await call(), None))
        except Exception as error:  # noqa: BLE001 -- raised again in `wait`
            self._answers.put((None, error))

    def end(self) -> None:
        """Make the present and all later calls of `wait` fail."""
        self._answers.put((None, CancelledError()))


async def lend[T](value: object, function: Callable[[Lent], T]) -> T:
    """Call a blocking function with the lent value, and with the caller's context variables."""
    loop = asyncio.get_running_loop()
    calls: asyncio.Queue[_Call | None] = asyncio.Queue()

    def request(call: _Call | None) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed, so the loan has ended
            loop.call_soon_threadsafe(calls.put_nowait, call)

    lent = Lent(value, request)
    outcome: Future[T] = Future()
    outcome.add_done_callback(lambda _: request(None))
    run = functools.partial(contextvars.copy_context().run, function, lent)
    # Not a pool's thread: calls that wait for one transaction's lock could take all threads from that transaction.
    threading.Thread(target=resolve, args=(outcome, run), name="dibs-call", daemon=True).start()
    try:
        while (call := await calls.get()) is not None:
            await lent.serve(call)
    finally:
        lent.end()
    return outcome.result()
