"""The receiving side on its I/O thread: how much to ask of each queue, and what has arrived.

What becomes of it in the owner's hands is for `holds.py`. The owner's thread (`consumer.py`) shares with it what
stands behind the bell's lock.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence

from dibs.brokers.rabbitmq.amqp import errors as faults
from dibs.brokers.rabbitmq.amqp.background import Chores
from dibs.brokers.rabbitmq.amqp.channel import Connection
from dibs.brokers.rabbitmq.amqp.deliveries import Arrival
from dibs.brokers.rabbitmq.amqp.link import Link
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.control import Orders
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.brokers.rabbitmq.ledger.journal import Record
from dibs.brokers.rabbitmq.ledger.presence import Roll
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.fairness import HOARD_LIMIT, Turns
from dibs.brokers.rabbitmq.queues.held import Hold, Lane, key_of
from dibs.brokers.rabbitmq.queues.producer import Publisher
from dibs.brokers.rabbitmq.queues.renewal import Renewal
from dibs.brokers.rabbitmq.queues.requeues import add_earlier
from dibs.brokers.rabbitmq.queues.settlement import Holds
from dibs.brokers.rabbitmq.queues.subscription import Feed, serve_apart
from dibs.brokers.rabbitmq.queues.topology import Topology, release_of
from dibs.brokers.rabbitmq.queues.wakeup import Bell
from dibs.errors import AccessRefused, BrokerUnavailable, DibsError
from dibs.model.message import Delivery
from dibs.model.url import Address

#: Seconds that a stopping consumer waits for its subscriptions to end. An unavailable queue does not answer.
_STOP_TIMEOUT = 2.0
#: The most test connections that are open at once.
_TRIALS = 16
#: Channels of a connection that are left for the ledger, the roll call and renewals.
_SPARE_CHANNELS = 8
#: The largest prefetch that AMQP can say.
_MOST = 65535


class Intake:
    """What one consumer has on its line. Owner of its link."""

    def __init__(
        self,
        address: Address,
        topology: Topology,
        queues: Sequence[str],
        limit: int,
        publisher: Callable[[], Publisher],
        streams: Streams | None,
    ) -> None:
        """Connect, in the background.

        Args:
            address: of the server.
            topology: of this connection.
            queues: what is consumed.
            limit: the most that the owner holds.
            publisher: what is to be stored goes by it.
            streams: of the ledger; None: there is to be none.
        """
        self.queues = tuple(queues)
        self.limit = min(limit, _MOST)
        self._location = address.masked  # the link's thread runs before the link is ours
        self._topology = topology
        self._publisher = publisher
        self._chores = Chores()
        self._feeds = {queue: Feed(queue, topology, self) for queue in queues}
        #: Feeds that have neither opened a channel nor failed yet.
        self._starting = set(self._feeds.values())
        self._turns = Turns(self._unfilled_room, lambda feed: feed.widen(self.capacity))
        self.trials = asyncio.Semaphore(_TRIALS)
        self._extra_connections: list[asyncio.Task[None]] = []
        self._is_stopped = False
        self._hoard_timer: asyncio.TimerHandle | None = None
        self.bell = Bell()
        self.holds = Holds(topology.names, publisher, self.bell, memory=self.limit * len(self.queues))
        self._renewal = Renewal(topology, self.holds, publisher, address.masked)
        #: What was paused and cancelled, and where workers are asked how they are.
        self.orders = None if streams is None else Orders(streams, self._on_orders)
        self.roll = None if streams is None else Roll(streams, publisher)

        # Behind the bell's lock:
        #: What has arrived and was not taken by the owner, with the time.
        self.arrived: deque[tuple[float, Delivery]] = deque()
        #: How many deliveries each queue may have on its way here.
        self.capacity: int = 0
        #: How many more deliveries the owner could have taken when it last asked.
        self.room = 0
        #: What stands in the way and is not mended by waiting.
        self.error: DibsError | None = None

        self.is_established = threading.Event()
        self.link = Link(address, "consumer", self)

    @property
    def can_widen(self) -> bool:
        """Whether `want` may have an effect. On any thread."""
        return self.capacity < self.limit or bool(self._turns.waiting)

    @property
    def may_starve(self) -> bool:
        """Whether a queue may be without a subscription until the owner has room. On any thread."""
        return not self.capacity or bool(self._turns.waiting)

    def write(self, noted: Sequence[Entry]) -> None:
        """Have entries written to the ledger, some time soon. On any thread."""
        publisher = self._publisher()
        publisher.link.post(publisher.journal.write, Record(entries.encode(noted)))

    # What follows runs on the I/O thread.

    def on_open(self, connection: Connection) -> None:
        """Take up the line on a new connection."""
        self._topology.forget()
        self._chores.begin(self._establish(connection))

    def on_lost(self, error: BaseException) -> None:
        """End the extra connections too. Each channel reports its own loss."""
        del error
        while self._extra_connections:
            self._extra_connections.pop().cancel()

    def on_refused(self, error: AccessRefused) -> None:
        """Tell the owner that nobody is let in with this login."""
        self._tell(error)

    def want(self, room: int) -> None:
        """Subscribe for as many more deliveries as the owner has room for and none are on their way."""
        # What is over makes room for another one as soon as the ledger has it; what is to be published again first
        # may take as long as an alarm does.
        held = sum(
            hold.subscription == feed.subscription and (hold.record is not None or not hold.is_over)
            for feed in self._feeds.values()
            if feed.lane is not None
            for hold in feed.lane.open.values()
        )
        self._widen(min(room + held, self.limit))
        self._turns.wake()

    def on_filled(self) -> None:
        """Note that deliveries filled all the owner's room at once. While that goes on, `want` is never called."""
        self._widen(1)
        self._turns.overtake()

    async def stop(self, _: Connection) -> None:
        """Receive nothing more, and begin to store what is to be published again before it is let go of."""
        self._is_stopped = True
        unsubscribed = asyncio.Semaphore(0)
        for feed in self._feeds.values():
            feed.is_paused = True
            feed.unsubscribe()
            feed.after_cancel(unsubscribed.release)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_STOP_TIMEOUT):
                for _queue in self._feeds:
                    await unsubscribed.acquire()
        await self._renewal.stop()
        with self.bell.lock:
            held = [*self.holds.taken.values(), *(delivery for _, delivery in self.arrived)]
            self.arrived.clear()
            self.holds.taken.clear()
        self.holds.give_back((delivery.receipt, delivery.message) for delivery in held)

    async def finish(self, _: Connection) -> None:
        """Wait until the outcomes that are on their way are stored."""
        await self.holds.records.finish()
        await self.holds.outcomes.finish()
        await self.holds.records.finish()  # the follow-ups of dead letters

    async def give_back(self, _: Connection) -> None:
        """Give back all that the server waits for, what could not be recorded with it."""
        for feed in self._feeds.values():
            feed.close()
        await self.holds.close()
        await self._renewal.close()

    def on_ready(self, feed: Feed) -> None:
        """Subscribe for the running jobs that were lost: they are at the front of their queue."""
        with self.bell.lock:
            lost = sum(delivery.message.queue == feed.queue for delivery in self.holds.lost.values())
            self.capacity = 0  # the owner reports its room again
            self.bell.ring()
        feed.widen(min(lost, self.limit))
        self.on_health(feed)

    def on_health(self, feed: Feed) -> None:
        """Report an error to the owner only if no queue is left and waiting will not help."""
        self._starting.discard(feed)
        if not self._starting:
            self._tell(self._refusal(feed) if all(map(self._refusal, self._feeds.values())) else None)

    def on_arrivals(self, feed: Feed, lane: Lane, batch: Sequence[Arrival]) -> None:
        """Pass a batch of deliveries to the owner, and wake it once."""
        now = time.monotonic()
        arrived: list[tuple[float, Delivery]] = []
        for queue, subscription, tag, is_redelivered, properties, body in batch:
            received = wire.decode(properties, body, queue, redelivered=is_redelivered)
            message, returns = received.message, received.returns
            key = key_of(message, received.marks.put)
            if received.is_again and self.holds.recognise(key, lane, tag, subscription, returns):
                continue
            hold = Hold(key, subscription)
            lane.take(hold, tag)
            if received.is_again or message.returns:
                message, returns = add_earlier(hold, message, self.holds.returns.arrive(hold, returns))
            arrived.append((now, Delivery(message=message, receipt=hold, returns=returns)))
        if feed.is_paused or lane is not feed.lane:
            unwanted = [(delivery.receipt, delivery.message) for _, delivery in arrived]
            feed.after_cancel(functools.partial(self.holds.give_back, unwanted))
        elif arrived:
            with self.bell.lock:
                self.arrived.extend(arrived)
                self.bell.ring()
            if self._hoard_timer is None:
                self._hoard_timer = asyncio.get_running_loop().call_later(HOARD_LIMIT, self._check_hoard)

    def on_closed(self, lane: Lane, reason: Exception) -> bool:
        """Forget the deliveries of a closed channel that the owner has not taken. See `Receiver.on_closed`."""
        untaken = self._withdraw(lambda delivery: delivery.receipt.lane is lane)
        self.holds.lose(lane, {delivery.receipt for delivery in untaken})
        return self._renewal.learn(reason, is_lease=False)

    def _widen(self, capacity: int) -> None:
        if capacity > self.capacity:
            self.capacity = capacity
            for feed in self._feeds.values():
                if feed not in self._turns.waiting:
                    feed.widen(capacity)

    def _tell(self, error: DibsError | None) -> None:
        with self.bell.lock:
            self.error = error
            self.is_established.set()
            self.bell.ring()

    async def _establish(self, connection: Connection) -> None:
        """Read the pauses and start the feeds; the owner then says how much room it has."""
        if self.orders is not None:
            await self.orders.follow(connection)
            self._on_orders()
        if not connection.is_open:
            return
        self.holds.returns.counts_requeues = release_of(connection) < (4, 3)
        self._renewal.begin(connection)
        feeds = list(self._feeds.values())
        share = max(1, (connection.params.channel_max - _SPARE_CHANNELS) // 2)  # a declare may need two channels
        for feed in feeds[:share]:
            feed.start(connection)
        self._extra_connections = [
            asyncio.create_task(serve_apart(connection, feeds[first : first + share]))
            for first in range(share, len(feeds), share)
        ]
        if not feeds:
            self._tell(None)
        if self.roll is not None:
            await self.roll.join(connection)

    def _refusal(self, feed: Feed) -> DibsError | None:
        """Return the feed's error, unless it ends by itself, like a dead node or another client's exclusive use."""
        error = feed.error
        if error is None or faults.code_of(error) == faults.LOCKED or "in exclusive use" in faults.text_of(error):
            return None
        if not isinstance(error, DibsError):
            error = faults.from_channel(error, self._location, f"consuming from {feed.queue}")
        return None if isinstance(error, BrokerUnavailable) else error

    def _unfilled_room(self) -> int:
        with self.bell.lock:
            return min(self.room, self.limit) - len(self.arrived)

    def _check_hoard(self) -> None:
        """Give back what the owner has left lying: it has no room, and another worker may be idle.

        The subscriptions end with it, else the same messages would come straight back.
        """
        self._hoard_timer = None
        with self.bell.lock:
            if not self.arrived:
                return
            if (rest := self.arrived[0][0] + HOARD_LIMIT - time.monotonic()) > 0:
                self._hoard_timer = asyncio.get_running_loop().call_later(rest, self._check_hoard)
                return
            self.capacity = self.room = 0
            unserved = [self._feeds[delivery.message.queue] for _, delivery in self.arrived]
        # A queue whose job is running would deliver its next one out of turn.
        served = [feed for feed in self._feeds.values() if feed.lane is not None and feed.lane.open]
        for feed in dict.fromkeys(unserved + served):
            self._turns.add(feed)
            feed.unsubscribe()
            feed.after_cancel(functools.partial(self._requeue_surplus, feed))

    def _requeue_surplus(self, feed: Feed) -> None:
        """Requeue the deliveries of cancelled subscriptions that the owner has not taken."""
        surplus = self._withdraw(
            lambda delivery: (
                delivery.message.queue == feed.queue and delivery.receipt.subscription != feed.subscription
            )
        )
        self.holds.give_back((delivery.receipt, delivery.message) for delivery in surplus)
        with self.bell.lock:
            self.bell.ring()  # the owner may have room by now

    def _withdraw(self, is_meant: Callable[[Delivery], bool]) -> list[Delivery]:
        """Remove deliveries from `arrived` and return them."""
        with self.bell.lock:
            meant = [delivery for _, delivery in self.arrived if is_meant(delivery)]
            self.arrived = deque(entry for entry in self.arrived if not is_meant(entry[1]))
        return meant

    def _on_orders(self) -> None:
        """Heed what others ask for: jobs that are to be cancelled, queues that are paused or resumed."""
        if self.orders is None or self._is_stopped:
            return
        self.holds.call_off(self.orders.means)
        paused = self.orders.paused
        for queue, feed in self._feeds.items():
            if feed.is_paused == (queue in paused):
                continue
            feed.is_paused = queue in paused
            if feed.is_paused:
                feed.unsubscribe()
                feed.after_cancel(functools.partial(self._requeue_surplus, feed))
            else:
                feed.widen(max(1, self.capacity))
