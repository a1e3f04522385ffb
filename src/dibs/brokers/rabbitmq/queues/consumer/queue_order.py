"""Serves queues one after another while several have a backlog. Runs on the consumer's I/O thread.

Prefetch is per queue, so a worker with one free slot receives one message from every queue and must requeue all but
one. That disturbs the order and uses up delivery limits. Queues that delivered too much therefore take turns.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from dibs.brokers.rabbitmq.queues.consumer.subscription import Subscription

#: Seconds that a delivery may wait for a slot here while another worker may be idle.
PICKUP_TIMEOUT = 0.05
#: Seconds for which empty or slow queues may keep a slot idle. Then all queues are subscribed to at once.
_TIMEOUT = 1.0
#: How often in a row other queues may fill the worker before a waiting queue is subscribed to without a free slot.
_OVERTAKES = 8


class RoundRobin:
    """The subscriptions of one consumer that wait for their turn."""

    def __init__(self, room: Callable[[], int], release: Callable[[Subscription], None]) -> None:
        """`room` returns the worker's free room. `release` resumes a subscription that no longer takes turns."""
        #: An ordered set; the first subscription is next.
        self.waiting: dict[Subscription, None] = {}
        self._room = room
        self._release = release
        self._has_room = asyncio.Event()
        self._overtakes = 0
        self._task: asyncio.Task[None] | None = None

    def add(self, subscription: Subscription) -> None:
        """Let a cancelled subscription wait for its turn."""
        self.waiting[subscription] = None
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._run())

    def wake(self) -> None:
        """Note that the worker has room."""
        self._has_room.set()

    def overtake(self) -> None:
        """Note that the worker's room was filled before the next subscription could use it."""
        self._overtakes += 1
        self._has_room.set()

    async def _run(self) -> None:
        while await self._go_round():
            pass
        subscriptions, self.waiting = self.waiting, {}
        for subscription in subscriptions:
            self._release(subscription)

    async def _go_round(self) -> bool:
        """Give each subscription one turn, and tell whether turns are still useful."""
        busy, timeout = 0.0, _TIMEOUT
        for subscription in tuple(self.waiting):
            full_since = time.monotonic()
            self._overtakes = 0
            while (room := self._room()) <= 0:
                if self._overtakes > _OVERTAKES:
                    return False
                self._has_room.clear()
                await self._has_room.wait()
            began = time.monotonic()
            busy += began - full_since
            if len(self.waiting) == 1 or timeout <= 0:
                return False
            has_backlog = await subscription.fetch(room, timeout)
            del self.waiting[subscription]
            if has_backlog:
                subscription.unsubscribe()
                self.waiting[subscription] = None
                timeout = _TIMEOUT
            else:
                self._release(subscription)
                timeout -= time.monotonic() - began
        return busy > PICKUP_TIMEOUT  # a faster worker takes what all queues deliver before it must be requeued
