"""Background tasks on an I/O thread, and callbacks to it from other threads."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from typing import Any

from dibs.brokers.rabbitmq.amqp.shared_loop import LOOP_SCOPE


class BackgroundTasks:
    """Keeps tasks alive until they end. The event loop has only weak references to them."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` without waiting for it."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def threadsafe_callback(function: Callable[..., None], *arguments: Any) -> Callable[[], None]:
    """Return a thread-safe callback that runs `function` on the current event loop."""
    loop, thread, context = asyncio.get_running_loop(), threading.get_ident(), copy_context()
    scope = LOOP_SCOPE.get()

    def call() -> None:
        try:
            if scope is None:
                loop.call_soon_threadsafe(function, *arguments, context=context)
            else:
                call_soon = loop.call_soon if threading.get_ident() == thread else loop.call_soon_threadsafe
                call_soon(scope.call, function, *arguments, context=context)
        except RuntimeError:
            return  # closed meanwhile: the server has taken the deliveries back

    return call


async def wait_at_most(event: asyncio.Event, timeout: float) -> None:
    """Wait until the event is set or `timeout` seconds have passed."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
