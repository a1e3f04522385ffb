"""Serves queues one after another while several have a backlog. Runs on the consumer's I/O thread.

Prefetch is per queue, so a worker with one free slot receives one message from every queue and must requeue all but
one. That disturbs the order and uses up delivery limits. Queues that delivered too much therefore take turns.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from dibs.brokers.rabbitmq.queues.subscription import Feed

#: Seconds that a delivery may wait for a slot here while another worker may be idle (P5).
HOARD_LIMIT = 0.05
#: Seconds for which empty or slow queues may keep a slot idle. Then all queues are subscribed to at once.
_PATIENCE = 1.0
#: How often in a row other queues may fill the worker before a waiting queue is subscribed to without a free slot.
_OVERTAKES = 8


class Turns:
    """The feeds of one consumer that wait for their turn."""

    def __init__(self, room: Callable[[], int], release: Callable[[Feed], None]) -> None:
        """Start with no feed.

        Args:
            room: returns how many more deliveries the worker can take now.
            release: subscribes to a feed that no longer takes turns.
        """
        #: An ordered set; the first feed is next.
        self.waiting: dict[Feed, None] = {}
        self._room = room
        self._release = release
        self._has_room = asyncio.Event()
        self._overtakes = 0
        self._task: asyncio.Task[None] | None = None

    def add(self, feed: Feed) -> None:
        """Let a feed without subscriptions wait for its turn."""
        self.waiting[feed] = None
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._run())

    def wake(self) -> None:
        """Note that the worker has room."""
        self._has_room.set()

    def overtake(self) -> None:
        """Note that the worker's room was filled before the next feed could use it."""
        self._overtakes += 1
        self._has_room.set()

    async def _run(self) -> None:
        while await self._go_round():
            pass
        feeds, self.waiting = self.waiting, {}
        for feed in feeds:
            self._release(feed)

    async def _go_round(self) -> bool:
        """Give each feed one turn, and tell whether turns are still useful."""
        busy, patience = 0.0, _PATIENCE
        for feed in tuple(self.waiting):
            full_since = time.monotonic()
            self._overtakes = 0
            while (room := self._room()) <= 0:
                if self._overtakes > _OVERTAKES:
                    return False
                self._has_room.clear()
                await self._has_room.wait()
            began = time.monotonic()
            busy += began - full_since
            if len(self.waiting) == 1 or patience <= 0:
                return False
            has_backlog = await feed.fetch(room, patience)
            del self.waiting[feed]
            if has_backlog:
                feed.unsubscribe()
                self.waiting[feed] = None
                patience = _PATIENCE
            else:
                self._release(feed)
                patience -= time.monotonic() - began
        return busy > HOARD_LIMIT  # a faster worker takes what all queues deliver before it must be requeued
