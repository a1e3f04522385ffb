"""Decides which queue delivers next: in turns, or in a strict order. Runs on the consumer's I/O thread."""

import asyncio
import time
from collections.abc import Callable, Sequence

from dibs.brokers.rabbitmq.queues.consumer.mailbox import DeliveryMailbox
from dibs.brokers.rabbitmq.queues.consumer.subscription import Subscription

#: Seconds that a delivery may wait for a slot here while another worker may be idle.
PICKUP_TIMEOUT = 0.05
#: Seconds for which empty or slow queues may keep a slot idle. Then all queues are subscribed to at once.
_TURN_TIMEOUT = 1.0
#: How often in a row other queues may fill the worker before a waiting queue is subscribed to without a free slot.
_OVERTAKES = 8
#: Seconds that a silent queue may hold up the queues after it.
_STRICT_TIMEOUT = 5.0


class RoundRobin:
    """Serves queues one after another while several have a backlog.

    Prefetch is per queue, so a worker with one free slot receives one message from every queue and must requeue all
    but one. That disturbs the order and uses up delivery limits. Queues that delivered too much therefore take turns.
    """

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
        busy, timeout = 0.0, _TURN_TIMEOUT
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
                timeout = _TURN_TIMEOUT
            else:
                self._release(subscription)
                timeout -= time.monotonic() - began
        return busy > PICKUP_TIMEOUT  # a faster worker takes what all queues deliver before it must be requeued


class StrictOrder:
    """Subscribes to queues in a strict order. A queue's rank is its index, and 0 is the most urgent.

    The server delivers from every subscribed queue, so a queue is subscribed to only while those before it are empty.
    An empty queue stays subscribed to, which announces its next job. A queue with a backlog is asked for each batch.
    """

    def __init__(
        self, subscriptions: Sequence[Subscription], mailbox: DeliveryMailbox, room: Callable[[], int]
    ) -> None:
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
            if await subscription.fetch(room, _STRICT_TIMEOUT):
                self._unsubscribe_from(rank)
            self._asked = None
            self._mailbox.wake()  # the gate may be next

    def _unsubscribe_from(self, rank: int) -> None:
        for subscription in self._subscriptions[rank:]:
            if subscription.is_subscribed:
                subscription.unsubscribe()
