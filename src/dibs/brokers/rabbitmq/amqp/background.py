"""What goes on beside the rest on an I/O thread, and nobody waits for."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any


class Chores:
    """Those of one object. All of it on its I/O thread."""

    def __init__(self) -> None:
        #: The loop itself keeps no hold of them.
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self, work: Coroutine[Any, Any, None]) -> None:
        """Have `work` done, some time soon."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def come_back(function: Callable[..., None], *arguments: Any) -> Callable[[], None]:
    """Return a call that other threads may make, and that is run on the loop of this one."""
    loop = asyncio.get_running_loop()

    def call() -> None:
        with contextlib.suppress(RuntimeError):  # closed meanwhile: the server has taken the deliveries back
            loop.call_soon_threadsafe(function, *arguments)

    return call
