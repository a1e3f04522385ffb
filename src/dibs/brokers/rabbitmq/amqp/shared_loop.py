"""Lets a link run on another link's event loop. Its work ends as if the link had closed a loop of its own.

asyncio passes a context on to all tasks, timers and readers that begin in it. So `LOOP_SCOPE` identifies their link,
as long as links call each other only through `AmqpLink` and `threadsafe_callback`, which switch the context.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any


class LoopScope:
    """The tasks and timers of one link on a shared loop. Only the loop's thread changes it."""

    def __init__(self) -> None:
        self.is_closed = threading.Event()
        self._tasks: set[asyncio.Task[Any]] = set()

    async def run(self, main: Coroutine[Any, Any, None]) -> None:
        """Run `main`. Then cancel the scope's other tasks, and wait for them."""
        try:
            await main
        finally:
            await asyncio.sleep(0)  # pika closes the socket in the loop's next turn
            while others := self._tasks - {asyncio.current_task()}:
                for task in others:
                    task.cancel()
                await asyncio.wait(others)
            self.is_closed.set()

    def adopt(self, task: asyncio.Task[Any]) -> None:
        """Let a task run until the scope closes."""
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self.is_closed.is_set():
            task.cancel()

    def call(self, function: Callable[..., object], *arguments: Any) -> None:
        """Call a function, unless the scope is closed."""
        if not self.is_closed.is_set():
            function(*arguments)


#: None for the link that owns the loop.
LOOP_SCOPE = ContextVar[LoopScope | None]("dibs_loop_scope", default=None)
