"""Lets the event loop and the plain functions of an executor with one slot take turns on the main thread.

Both kinds of task can then use what the import and the start hooks have made. While a plain function has the thread,
a spare thread runs the loop, so connections stay alive and `run_coroutine_threadsafe` does not deadlock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

from dibs.worker.executor.executor import end_with
from dibs.worker.executor.greenlets import SimpleQueue, start_new_thread
from dibs.worker.executor.isolation import loop_slot

_T = TypeVar("_T")


class MainThread:
    """Create it before the loop, because plain functions keep the view of asyncio that the import has left."""

    def __init__(self) -> None:
        #: The running loop and the current loop of the side that does not have the thread.
        self._other_view = asyncio._get_running_loop(), dict(_current_loop())  # noqa: SLF001 -- in `asyncio.__all__`
        self._waiting: tuple[Callable[[], Any], asyncio.Future[Any]] | None = None
        self._has_spare_thread = False
        self._lent: SimpleQueue[None] = SimpleQueue()
        #: Gets one item when the spare thread runs the loop, and one when it has stopped.
        self._answers: SimpleQueue[None] = SimpleQueue()

    def submit(self, call: Callable[[], _T]) -> asyncio.Future[_T]:
        """Stop the running loop, so that `take_turn` makes this call."""
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[_T] = loop.create_future()
        self._waiting = call, outcome
        loop.stop()
        return outcome

    def take_turn(self, run_loop: Callable[[], None]) -> None:
        """Make the submitted call, if there is one. `run_loop` runs the loop until it is stopped."""
        if self._waiting is None:
            return
        call, outcome = self._waiting
        if not self._has_spare_thread:
            start_new_thread(self._keep_running, (run_loop,))
            self._has_spare_thread = True
        loop = outcome.get_loop()
        loop.call_soon(self._answers.put, None)
        self._lent.put(None)
        self._answers.get()  # a function that found the loop stopped might run it too
        try:
            result = self.call_as_plain(call)
        except BaseException as error:  # noqa: BLE001 -- the slot would hold its job forever
            end_with(error)
        self._waiting = None
        loop.call_soon_threadsafe(loop.stop)
        self._answers.get()
        if not outcome.cancelled():
            outcome.set_result(result)

    def call_as_plain(self, call: Callable[[], _T]) -> _T:
        """Make a call that does not see the executor's loop. Loops that such calls set stay hidden from the rest."""
        self._swap_views()
        try:
            return call()
        finally:
            self._swap_views()

    def _swap_views(self) -> None:
        (running, saved), current = self._other_view, _current_loop()
        self._other_view = asyncio._get_running_loop(), dict(current)  # noqa: SLF001
        asyncio._set_running_loop(running)  # noqa: SLF001 -- Playwright's sync API leaves its loop marked as running
        current.clear()
        current.update(saved)

    def _keep_running(self, run_loop: Callable[[], None]) -> None:
        try:
            while True:
                self._lent.get()
                while self._waiting is not None:
                    run_loop()
                self._answers.put(None)
        except BaseException as error:  # noqa: BLE001 -- the main thread would wait for the loop forever
            end_with(error)


def _current_loop() -> dict[str, Any]:
    """Return the variables from which `asyncio.get_event_loop` answers on this thread."""
    return getattr(loop_slot(), "__dict__", {})
