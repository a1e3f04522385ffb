"""The receiving side on its I/O thread: how much to ask of each queue, and what has arrived.

What becomes of it in the owner's hands is for `holds.py`. The owner's thread (`consumer.py`) shares with it what
stands behind the bell's lock.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import socket
import threading
from collections.abc import Callable, Sequence

from dibs.brokers.rabbitmq.amqp import errors as faults
from dibs.brokers.rabbitmq.amqp.background import Chores
from dibs.brokers.rabbitmq.amqp.channel import MAX_PREFETCH
from dibs.brokers.rabbitmq.amqp.connection import Connection
from dibs.brokers.rabbitmq.amqp.deliveries import Arrival
from dibs.brokers.rabbitmq.amqp.link import Link
from dibs.brokers.rabbitmq.ledger.control import Orders
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.brokers.rabbitmq.ledger.longruns import Beginnings
from dibs.brokers.rabbitmq.ledger.presence import Roll
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.fairness import HOARD_LIMIT, Turns
from dibs.brokers.rabbitmq.queues.held import Hold, Lane, Record, key_of
from dibs.brokers.rabbitmq.queues.mailbox import Mailbox
from dibs.brokers.rabbitmq.queues.producer import Producer
from dibs.brokers.rabbitmq.queues.renewal import Renewal
from dibs.brokers.rabbitmq.queues.requeues import add_earlier
from dibs.brokers.rabbitmq.queues.settlement import Holds
from dibs.brokers.rabbitmq.queues.subscription import Feed, serve_apart
from dibs.brokers.rabbitmq.queues.topology import Topology, counts_requeues
from dibs.errors import AccessRefused, BrokerUnavailable, DibsError
from dibs.ledger.snapshot import Snapshot
from dibs.model.message import Delivery, Message
from dibs.model.url import Address

#: Seconds that a stopping consumer waits for its subscriptions to end. An unavailable queue does not answer.
_STOP_TIMEOUT = 2.0
#: The most test connections that are open at once.
_TRIALS = 16
#: Channels of a connection that are left for the ledger, the roll call and renewals.
_SPARE_CHANNELS = 8


class Intake:
    """What one consumer has on its line. Owner of its link."""

    def __init__(
        self,
        address: Address,
        topology: Topology,
        queues: Sequence[str],
        limit: int,
        producer: Callable[[], Producer],
        streams: Streams | None,
    ) -> None:
        """Connect, in the background.

        Args:
            address: of the server.
            topology: of this connection.
            queues: what is consumed.
            limit: the most that the owner holds.
            producer: what is to be stored goes by it.
            streams: of the ledger; None: there is to be none.
        """
        self.queues = tuple(queues)
        self.limit = min(limit, MAX_PREFETCH)
        self._location = address.masked  # the link's thread runs before the link is ours
        self._topology = topology
        self._producer = producer
        self._chores = Chores()
        self._feeds = {queue: Feed(queue, topology, self) for queue in queues}
        #: Feeds that have neither opened a channel nor failed yet.
        self._starting = set(self._feeds.values())
        self._turns = Turns(lambda: self.mailbox.unfilled_room(self.limit), lambda feed: feed.widen(self.capacity))
        self.trials = asyncio.Semaphore(_TRIALS)
        self._extra_connections: list[asyncio.Task[None]] = []
        self._is_stopped = False
        self._hoard_timer: asyncio.TimerHandle | None = None
        self.has_ledger = streams is not None
        self.worker = f"{socket.gethostname()}:{os.getpid()}"
        self.orders = None if streams is None else Orders(streams, self._on_orders)
        self.mailbox: Mailbox = Mailbox(self.orders)
        self.holds = Holds(topology.names, producer, self.mailbox, memory=self.limit * len(self.queues))
        self._renewal = Renewal(topology, self.holds, producer, address.masked)
        self.roll = None if streams is None else Roll(streams, lambda answer: producer().notify(answer))
        self._beginnings = Beginnings(self.worker, lambda: self.mailbox.taken().values(), self.write)
        #: The prefetch of each queue. Only the I/O thread writes it, and wakes the worker after lowering it.
        self.capacity: int = 0
        self._is_established = threading.Event()
        self.link = Link(address, "consumer", on_open=self.on_open, on_lost=self.on_lost, on_refused=self._tell)

    def wait_established(self, timeout: float) -> bool:
        """Wait until every queue is ready or has failed. Progress in the control stream extends the timeout."""
        place = 0
        while not self._is_established.wait(timeout):
            if self.orders is None or self.orders.place == place:
                return False
            place = self.orders.place
        return True

    def receive(self, limit: int) -> list[Delivery]:
        """Return at most `limit` deliveries, and subscribe for more if the worker has room left."""
        try:
            deliveries = self.mailbox.take(limit)
        except AccessRefused:
            self.link.post(self.link.ask)
            raise
        room = limit - len(deliveries)
        if room > 0 and (self.capacity < self.limit or self._turns.waiting):
            self.link.post(self.want, room)
        elif deliveries and (not self.capacity or self._turns.waiting):  # a queue may have no subscription
            self.link.post(self.on_filled)
        return deliveries

    def settle(
        self, done: Sequence[Hold], records: Sequence[tuple[Hold, Record]], released: Sequence[tuple[Hold, Message]]
    ) -> None:
        """Pass outcomes to the I/O thread. See `Holds.settle`."""
        self.link.post(self.holds.settle, done, records, released)
        if released:  # the worker must report its new room: the subscriptions may have ended
            self.mailbox.wake()

    def show(self, snapshot: Snapshot) -> None:
        """Use this snapshot to answer roll calls and to record long runs."""
        if self.roll is not None:
            self.roll.show(snapshot)
            self.link.post(self._beginnings.see, snapshot)

    def write(self, noted: Sequence[Entry]) -> None:
        """Write entries to the ledger, without waiting."""
        self._producer().write_entries(noted)

    # What follows runs on the I/O thread.

    def on_open(self, connection: Connection) -> None:
        """Take up the line on a new connection."""
        self._topology.forget()
        self._chores.begin(self._establish(connection))

    def on_lost(self, _: BaseException) -> None:
        """End the extra connections too. Each channel reports its own loss."""
        while self._extra_connections:
            self._extra_connections.pop().cancel()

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
        self.holds.give_back((delivery.receipt, delivery.message) for delivery in self.mailbox.clear())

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
        lost = sum(delivery.message.queue == feed.queue for delivery in self.mailbox.lost())
        self.capacity = 0
        self.mailbox.wake()
        feed.widen(min(lost, self.limit))
        self.on_health(feed)

    def on_health(self, feed: Feed) -> None:
        """Report an error to the owner only if no queue is left and waiting will not help."""
        self._starting.discard(feed)
        if not self._starting:
            self._tell(self._refusal(feed) if all(map(self._refusal, self._feeds.values())) else None)

    def on_arrivals(self, feed: Feed, lane: Lane, batch: Sequence[Arrival]) -> None:
        """Pass a batch of deliveries to the owner, and wake it once."""
        arrived: list[Delivery] = []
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
            arrived.append(Delivery(message=message, receipt=hold, returns=returns))
        if feed.is_paused or lane is not feed.lane:
            unwanted = [(delivery.receipt, delivery.message) for delivery in arrived]
            feed.after_cancel(functools.partial(self.holds.give_back, unwanted))
        elif arrived:
            self.mailbox.put(arrived)
            if self._hoard_timer is None:
                self._hoard_timer = asyncio.get_running_loop().call_later(HOARD_LIMIT, self._check_hoard)

    def on_closed(self, lane: Lane, reason: Exception) -> bool:
        """Forget the deliveries of a closed channel that the owner has not taken. See `Subscriber.on_closed`."""
        untaken = self.mailbox.withdraw(lambda delivery: delivery.receipt.lane is lane)
        self.holds.lose(lane, {delivery.receipt for delivery in untaken})
        return self._renewal.learn(reason, is_lease=False)

    def _widen(self, capacity: int) -> None:
        if capacity > self.capacity:
            self.capacity = capacity
            for feed in self._feeds.values():
                if feed not in self._turns.waiting:
                    feed.widen(capacity)

    def _tell(self, error: DibsError | None) -> None:
        self.mailbox.set_error(error)
        self._is_established.set()

    async def _establish(self, connection: Connection) -> None:
        """Read the pauses and start the feeds; the owner then says how much room it has."""
        if self.orders is not None:
            await self.orders.follow(connection)
            self._on_orders()
        if not connection.is_open:
            return
        self.holds.returns.counts_requeues = counts_requeues(connection)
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

    def _check_hoard(self) -> None:
        """Give back what the owner has left lying: it has no room, and another worker may be idle.

        The subscriptions end with it, else the same messages would come straight back.
        """
        self._hoard_timer = None
        rest, overdue = self.mailbox.check_overdue(HOARD_LIMIT)
        if rest:
            self._hoard_timer = asyncio.get_running_loop().call_later(rest, self._check_hoard)
        if not overdue:
            return
        self.capacity = 0
        unserved = [self._feeds[delivery.message.queue] for delivery in overdue]
        # A queue whose job is running would deliver its next one out of turn.
        served = [feed for feed in self._feeds.values() if feed.lane is not None and feed.lane.open]
        for feed in dict.fromkeys(unserved + served):
            self._turns.add(feed)
            feed.unsubscribe()
            feed.after_cancel(functools.partial(self._requeue_surplus, feed))

    def _requeue_surplus(self, feed: Feed) -> None:
        """Requeue the deliveries of cancelled subscriptions that the owner has not taken."""
        surplus = self.mailbox.withdraw(
            lambda delivery: (
                delivery.message.queue == feed.queue and delivery.receipt.subscription != feed.subscription
            )
        )
        self.holds.give_back((delivery.receipt, delivery.message) for delivery in surplus)
        self.mailbox.wake()  # the worker may have room by now

    def _on_orders(self) -> None:
        """Heed what others ask for: jobs that are to be cancelled, queues that are paused or resumed."""
        if self.orders is None or self._is_stopped:
            return
        self.mailbox.mark_cancelled()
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
