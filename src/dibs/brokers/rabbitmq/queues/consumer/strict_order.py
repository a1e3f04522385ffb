"""Subscribes to queues in a strict order. Runs on the consumer's I/O thread.

The server delivers from every subscribed queue, so a queue is subscribed to only while those before it are empty.
An empty queue stays subscribed to, which announces its next job. A queue with a backlog is asked for each batch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from dibs.brokers.rabbitmq.queues.consumer.mailbox import Mailbox
from dibs.brokers.rabbitmq.queues.consumer.subscription import Subscription

#: Seconds that a silent queue may hold up the queues after it.
_TIMEOUT = 5.0


class Precedence:
    """The subscriptions of one consumer. A queue's rank is its index, and 0 is the most urgent."""

    def __init__(self, subscriptions: Sequence[Subscription], mailbox: Mailbox, room: Callable[[], int]) -> None:
        """`room` returns the worker's free room."""
        self.ranks = {subscription.queue: rank for rank, subscription in enumerate(subscriptions)}
        #: The last rank to ask for jobs. The worker's thread lowers it while the gate has jobs.
        self.last = len(subscriptions)
        self._subscriptions = subscriptions
        self._mailbox = mailbox
        self._room = room
        self._asked: Subscription | None = None
        self._task: asyncio.Task[None] | None = None

    def first_unchecked(self) -> int:
        """Return the first rank whose queue may have jobs on the server, or the number of queues. Thread-safe."""
        for rank, subscription in enumerate(self._subscriptions):
            if subscription.is_available and (not subscription.is_subscribed or subscription is self._asked):
                return rank
        return len(self._subscriptions)

    def wake(self) -> None:
        """Note that the worker has room."""
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._fill())

    def on_arrival(self, subscription: Subscription) -> None:
        """Note that a queue has delivered, so that it may have more."""
        if subscription is not self._asked and subscription.is_subscribed:
            self._unsubscribe_from(self.ranks[subscription.queue])
            self._mailbox.wake()

    async def _fill(self) -> None:
        count = len(self._subscriptions)
        while (room := self._room()) > 0 and (rank := self.first_unchecked()) < min(count, self.last + 1):
            self._asked = subscription = self._subscriptions[rank]
            if await subscription.fetch(room, _TIMEOUT):
                self._unsubscribe_from(rank)
            self._asked = None
            self._mailbox.wake()  # the gate may be next

    def _unsubscribe_from(self, rank: int) -> None:
        for subscription in self._subscriptions[rank:]:
            if subscription.is_subscribed:
                subscription.unsubscribe()
