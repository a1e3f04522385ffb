"""The work of a link that runs on another link's event loop. It ends as if that link had closed a loop of its own.

asyncio passes a context on to all tasks, timers and readers that begin in it. So `GUEST` tells whose they are,
as long as links call each other only through `AmqpLink` and `threadsafe_callback`, which switch the context.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any


class Guest:
    """Only the loop's thread changes it."""

    def __init__(self) -> None:
        self.has_left = threading.Event()
        self._tasks: set[asyncio.Task[Any]] = set()

    async def stay(self, main: Coroutine[Any, Any, None]) -> None:
        """Run `main`. Then cancel the guest's other tasks, and wait for them."""
        try:
            await main
        finally:
            await asyncio.sleep(0)  # pika closes the socket in the loop's next turn
            while others := self._tasks - {asyncio.current_task()}:
                for task in others:
                    task.cancel()
                await asyncio.wait(others)
            self.has_left.set()

    def adopt(self, task: asyncio.Task[Any]) -> None:
        """Let a task run until the guest leaves."""
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self.has_left.is_set():
            task.cancel()

    def call(self, function: Callable[..., object], *arguments: Any) -> None:
        """Call a function, unless the guest has left."""
        if not self.has_left.is_set():
            function(*arguments)


#: None for the link that owns the loop.
GUEST = ContextVar[Guest | None]("dibs_guest", default=None)
