"""Names the work that the app has on an executor's event loop.

asyncio has a public list only of its tasks. A loop that lacks the other lists, as uvloop does, is taken to have work
once an async job has run on it.
"""

from __future__ import annotations

import asyncio
import selectors
import signal
from collections.abc import Collection
from typing import Any

from dibs.execution.hooks import name_of

#: The loop's own wake-up socket, and the executor's line to its supervisor.
_OWN_DESCRIPTORS = 2


class LoopWork:
    """Create it on the running loop."""

    def __init__(self) -> None:
        self._loop: Any = asyncio.get_running_loop()
        self._had_handlers = False
        self.has_run_job = False

    def note_signals(self) -> None:
        """Look for uvloop's handlers, which are its methods. Call this before the executor sets its own."""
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
