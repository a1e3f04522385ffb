"""The I/O side of a consumer: sets each queue's prefetch, receives deliveries, and applies pauses.

Deliveries reach the worker's thread through `mailbox.py`. Their outcomes go to `settlement.py`.
"""

import asyncio
import contextlib
import functools
import logging
import math
import os
import socket
import threading
import time
from collections.abc import Callable, Sequence

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.channel import MAX_PREFETCH, MOST_CONSUMERS
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.deliveries import RawDelivery
from dibs.brokers.rabbitmq.amqp.lease import keep_lease, stop_delay
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.amqp.login import heartbeat
from dibs.brokers.rabbitmq.ledger.control import ControlState
from dibs.brokers.rabbitmq.ledger.entries import Entry, ReleaseSeen, ended
from dibs.brokers.rabbitmq.ledger.long_runs import LongRuns
from dibs.brokers.rabbitmq.ledger.presence import Presence
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.consumer.held import ChannelSession, HeldMessage, Replacement, key_of
from dibs.brokers.rabbitmq.queues.consumer.mailbox import DeliveryMailbox
from dibs.brokers.rabbitmq.queues.consumer.queue_order import PICKUP_TIMEOUT, RoundRobin, StrictOrder
from dibs.brokers.rabbitmq.queues.consumer.recovery import add_earlier, delayed_copy, may_still_run
from dibs.brokers.rabbitmq.queues.consumer.renewal import Renewal
from dibs.brokers.rabbitmq.queues.consumer.settlement import Acknowledger
from dibs.brokers.rabbitmq.queues.consumer.subscription import Subscription, serve_apart
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.brokers.rabbitmq.queues.topology import DELAY_STEP, Topology, counts_requeues
from dibs.errors import AccessRefused, BrokerUnavailable, DibsError
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.checkpoints import mark_uncounted
from dibs.model.keys import read_keys
from dibs.model.message import Delivery, Message, now_ms
from dibs.model.url import Address
from dibs.outcome import RetryIn

#: Seconds that a stopping consumer waits for its subscriptions to end. An unavailable queue does not answer.
_STOP_TIMEOUT = 2.0
#: The most test connections that are open at once.
_TEST_CONNECTIONS = 16
#: Channels of a connection that are left for the ledger, the lease, the ping and renewals.
_SPARE_CHANNELS = 8
_log = logging.getLogger("dibs.rabbitmq")

#: Seconds by which a job must be early for a warning, because clocks differ a little.
_NOTABLY_EARLY = 1.0
#: Seconds between warnings.
_WARNING_INTERVAL = 3600.0


class Receiver:
    """Owns one consumer's link and subscriptions."""

    def __init__(
        self,
        address: Address,
        topology: Topology,
        queues: Sequence[str],
        limit: int,
        producer: Callable[[], RabbitProducer],
        streams: Streams | None,
        host: AmqpLink | None,
    ) -> None:
        """Connect in the background. The worker holds at most `limit` deliveries. Without `streams`, no ledger is
        used. For `host`, see `AmqpLink`.
        """
        self.queues = tuple(queues)
        self.limit = min(limit, MAX_PREFETCH)
        self._location = address.masked  # the I/O thread starts before `link` is assigned
        self.address = address
        self.streams = streams
        self.topology = topology
        self.producer = producer
        self._background = BackgroundTasks()
        self._subscriptions = {queue: Subscription(queue, topology, self) for queue in queues}
        #: Subscriptions that have neither opened a channel nor failed yet.
        self._starting = set(self._subscriptions.values())
        self._turns = RoundRobin(
            lambda: self.mailbox.unfilled_room(self.limit), lambda subscription: subscription.widen(self.capacity)
        )
        #: Replaces the turns and the permanent prefetch in a strict order.
        self.strict_order: StrictOrder | None = None
        self.test_connections = asyncio.Semaphore(_TEST_CONNECTIONS)
        self.most_consumers = MOST_CONSUMERS
        self._extra_connections: list[asyncio.Task[None]] = []
        self._is_stopped = False
        self._early = EarlyArrivals()
        self._pickup_timer: asyncio.TimerHandle | None = None
        #: The monotonic time by which the jobs that it has delayed for their lost runs are ready again.
        self.awaited_until = 0.0
        self.has_ledger = streams is not None
        self.worker = f"{socket.gethostname()}:{os.getpid()}"
        self.control = None if streams is None else ControlState(streams, self._apply_control)
        #: Is called on the I/O thread after each change of `control`.
        self.on_control: Callable[[], object] = bool
        self.mailbox: DeliveryMailbox = DeliveryMailbox(self.control)
        self.settlement = Acknowledger(topology.names, producer, self.mailbox, memory=self.limit * len(self.queues))
        self._renewal = Renewal(topology, self.settlement, producer, address.masked)
        self.presence = (
            None
            if streams is None
            else Presence(streams, self.topology.names.exchange, lambda answer: producer().notify(answer))
        )
        self._long_runs = LongRuns(self.worker, lambda: self.mailbox.taken().values(), self.write)
        self._has_seen_release = False
        #: The prefetch of each queue. Only the I/O thread writes it, and wakes the worker after lowering it.
        self.capacity: int = 0
        self._is_established = threading.Event()
        self.link = AmqpLink(
            address, "consumer", host=host, on_open=self.on_open, on_lost=self.on_lost, on_refused=self._tell
        )

    def wait_established(self, timeout: float) -> bool:
        """Wait until every queue is ready or has failed. Progress in the control stream extends the timeout."""
        place = 0
        while not self._is_established.wait(timeout):
            if self.control is None or self.control.place == place:
                return False
            place = self.control.place
        return True

    def use_strict_order(self) -> None:
        subscriptions, mailbox = list(self._subscriptions.values()), self.mailbox
        self.strict_order = StrictOrder(subscriptions, mailbox, lambda: mailbox.unfilled_room(self.limit))
        mailbox.ranks = self.strict_order.ranks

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
        self,
        done: Sequence[HeldMessage],
        records: Sequence[tuple[HeldMessage, Replacement]],
        released: Sequence[tuple[HeldMessage, Message]],
    ) -> None:
        """Pass outcomes to the I/O thread. See `Acknowledger.settle`."""
        self.link.post(self.settlement.settle, done, records, released)
        if released:  # the worker must report its new room: the subscriptions may have ended
            self.mailbox.wake()

    def show(self, snapshot: WorkerInfo) -> None:
        """Use this snapshot to answer pings, and to record long runs and the release."""
        if self.presence is not None:
            self.presence.show(snapshot)
            self.link.post(self._long_runs.see, snapshot)
            if snapshot.release and not self._has_seen_release:
                self._has_seen_release = True
                self.write([ReleaseSeen(snapshot.release, min(self.queues, default=""), snapshot.started)])

    def write(self, noted: Sequence[Entry]) -> None:
        """Write entries to the ledger, without waiting."""
        self.producer().write_entries(noted)

    # The methods below run on the I/O thread.

    def on_open(self, connection: AmqpConnection) -> None:
        """Start consuming on a new connection."""
        self.topology.forget()
        self._background.begin(keep_lease(connection))
        self._background.begin(self._establish(connection))

    def on_lost(self, reason: BaseException) -> None:
        """End the extra connections too. Each channel reports its own loss."""
        self.mailbox.report(self, errors.from_channel(reason, self._location, "consuming"))
        while self._extra_connections:
            self._extra_connections.pop().cancel()

    def unacknowledged(self) -> list[Message]:
        """Return the plain jobs that have no outcome yet, or whose replacement is not confirmed."""
        holds = [hold for session in self.settlement.sessions for hold in session.open.values()]
        replaced = [hold.replacement.message for hold in holds if hold.replacement is not None]
        return replaced + [each.message for each in self.mailbox.deliveries() if not each.receipt.is_gated]

    def want(self, room: int) -> None:
        """Raise the prefetch so that the worker's free room can be filled."""
        if self.strict_order is not None:
            self.strict_order.wake()
            return
        # A finished job frees its prefetch slot soon. A job that must be republished can keep it through an alarm.
        held = sum(
            hold.generation == subscription.generation and (hold.replacement is not None or not hold.is_over)
            for subscription in self._subscriptions.values()
            if subscription.session is not None
            for hold in subscription.session.open.values()
        )
        self._widen(min(room + held, self.limit))
        self._turns.wake()

    def on_filled(self) -> None:
        """Note that deliveries filled all the worker's room at once. While that goes on, `want` is never called."""
        if self.strict_order is None:
            self._widen(1)
            self._turns.overtake()

    async def stop(self, _: AmqpConnection) -> None:
        """Cancel the subscriptions and start requeueing the unsettled deliveries."""
        self._is_stopped = True
        unsubscribed = asyncio.Semaphore(0)
        for subscription in self._subscriptions.values():
            subscription.is_paused = True
            subscription.unsubscribe()
            subscription.after_cancel(unsubscribed.release)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_STOP_TIMEOUT):
                for _queue in self._subscriptions:
                    await unsubscribed.acquire()
        await self._renewal.stop()
        self.settlement.requeue((delivery.receipt, delivery.message) for delivery in self.mailbox.clear())

    async def finish(self, _: AmqpConnection) -> None:
        """Wait until the outcomes that are on their way are stored."""
        await self.settlement.republisher.finish()
        await self.settlement.outcomes.finish()
        await self.settlement.republisher.finish()  # the follow-ups of dead letters

    async def requeue(self, _: AmqpConnection) -> None:
        """Requeue all unacknowledged messages, including those whose outcome could not be stored."""
        for subscription in self._subscriptions.values():
            subscription.close()
        await self.settlement.close()
        await self._renewal.close()

    def on_ready(self, subscription: Subscription) -> None:
        """Subscribe for the running jobs that were lost: they are at the front of their queue."""
        self.mailbox.report(self, None)
        lost = sum(delivery.message.queue == subscription.queue for delivery in self.mailbox.lost())
        self.capacity = 0
        self.mailbox.wake()
        subscription.widen(min(lost, self.limit))
        self.on_health(subscription)

    def on_crowded(self) -> None:
        """Make the worker report its room again."""
        self.capacity = 0
        self.mailbox.wake()

    def on_health(self, subscription: Subscription) -> None:
        """Report an error to the worker only if no queue is left and waiting will not help."""
        self._starting.discard(subscription)
        self.mailbox.report(subscription, self._unavailability(subscription))
        if not self._starting:
            self._tell(self._refusal(subscription) if all(map(self._refusal, self._subscriptions.values())) else None)

    def on_arrivals(self, subscription: Subscription, session: ChannelSession, batch: Sequence[RawDelivery]) -> None:
        """Pass a batch of deliveries to the worker, and wake it once."""
        if self.strict_order is not None:
            self.strict_order.on_arrival(subscription)
        arrived: list[Delivery] = []
        for queue, generation, tag, is_redelivered, properties, body in batch:
            received = wire.decode(properties, body, queue, redelivered=is_redelivered)
            message, returns = received.message, received.returns
            key = key_of(message, received.marks.put)
            if received.is_again and self.settlement.recognise(key, session, tag, generation, returns):
                continue
            hold = HeldMessage(key, generation)
            session.take(hold, tag)
            if received.is_again or message.returns:
                hold.is_again = True
                message, returns = add_earlier(hold, message, self.settlement.returns.arrive(hold, returns))
                message = mark_uncounted(message)
                if received.is_again and may_still_run(hold, message):
                    self._await_stop(hold, message)
                    continue
            if message.headers and read_keys(message.headers) is not None:  # it belongs to the gate
                self.settlement.settle((), [(hold, Replacement(message))])
                continue
            if received.was_delayed and self._early.is_early(message):
                self.settlement.settle((), [(hold, Replacement(message))])
                continue
            arrived.append(Delivery(message=message, receipt=hold, returns=returns))
        if arrived:
            self._pass_on(subscription, arrived, is_wanted=session is subscription.session)

    def _pass_on(self, subscription: Subscription, arrived: list[Delivery], *, is_wanted: bool) -> None:
        """The server's prefetch counts messages, so large ones can be refused only when they have arrived."""
        generation = arrived[0].receipt.generation
        is_wanted &= not subscription.is_paused and generation > subscription.refused_generation
        if is_wanted and self.mailbox.is_full():
            is_wanted, subscription.refused_generation = False, subscription.generation
            self._stop_deliveries([*self.mailbox.check_overdue(0.0)[1], arrived[0]])
        if not is_wanted:
            unwanted = ((delivery.receipt, delivery.message) for delivery in arrived)
            subscription.after_cancel(self.settlement.plan_requeue(unwanted))
        else:
            self.mailbox.put(arrived)
            if self._pickup_timer is None:
                self._pickup_timer = asyncio.get_running_loop().call_later(PICKUP_TIMEOUT, self._check_pickup)

    def _await_stop(self, hold: HeldMessage, message: Message) -> None:
        """Delay a job until its lost run must have ended. The ledger tells operators and schedules where it is."""
        delay = stop_delay(heartbeat(self.address))
        copy = delayed_copy(hold, message, delay)
        if self.has_ledger:
            hold.entry = ended(message, RetryIn(delay, copy), self.worker, now_ms())
        self.awaited_until = time.monotonic() + delay + 1
        self.settlement.settle((), [(hold, Replacement(copy))])

    def on_closed(self, session: ChannelSession, reason: Exception) -> bool:
        """Forget the deliveries of a closed channel that the worker has not taken. See `Subscriber.on_closed`."""
        untaken = self.mailbox.withdraw(lambda delivery: delivery.receipt.session is session)
        self.settlement.lose(session, {delivery.receipt for delivery in untaken})
        self.most_consumers = errors.consumer_limit_of(reason) or self.most_consumers
        return self._renewal.learn(reason, is_lease=False)

    def _widen(self, capacity: int) -> None:
        if capacity > self.capacity:
            self.capacity = capacity
            for subscription in self._subscriptions.values():
                if subscription not in self._turns.waiting:
                    subscription.widen(capacity)

    def _tell(self, error: DibsError | None) -> None:
        self.mailbox.set_error(error)
        self._is_established.set()

    async def _establish(self, connection: AmqpConnection) -> None:
        """Read the pauses and start the subscriptions; the worker then says how much room it has."""
        if self.control is not None:
            await self.control.follow(connection)
            self._apply_control()
        if not connection.is_open:
            return
        self.settlement.returns.counts_requeues = counts_requeues(connection)
        self._renewal.begin(connection)
        subscriptions = list(self._subscriptions.values())
        share = max(1, (connection.params.channel_max - _SPARE_CHANNELS) // 2)  # a declare may need two channels
        for subscription in subscriptions[:share]:
            subscription.start(connection)
        self._extra_connections = [
            asyncio.create_task(serve_apart(connection, subscriptions[first : first + share]))
            for first in range(share, len(subscriptions), share)
        ]
        if not subscriptions:
            self._tell(None)
        if self.presence is not None:
            await self.presence.join(connection)

    def _unavailability(self, subscription: Subscription) -> DibsError | None:
        """Return the subscription's error as an outage. A restart would not help, and would stop the other queues."""
        if subscription.error is None:
            return None
        return BrokerUnavailable(f"Queue {subscription.queue!r} is unavailable: {errors.text_of(subscription.error)}")

    def _refusal(self, subscription: Subscription) -> DibsError | None:
        """Return the subscription's error unless it is temporary, like a dead node or an exclusive consumer."""
        error = subscription.error
        if error is None or errors.code_of(error) == errors.LOCKED or "in exclusive use" in errors.words_of(error):
            return None
        if not isinstance(error, DibsError):
            error = errors.from_channel(error, self._location, f"consuming from {subscription.queue}")
        return None if isinstance(error, BrokerUnavailable) else error

    def _check_pickup(self) -> None:
        """Requeue deliveries that the worker has not taken in time, because another worker may be idle.

        The subscriptions are cancelled first. Otherwise the same messages would come straight back.
        """
        self._pickup_timer = None
        rest, overdue = self.mailbox.check_overdue(PICKUP_TIMEOUT)
        if rest:
            self._pickup_timer = asyncio.get_running_loop().call_later(rest, self._check_pickup)
        if overdue:
            self._stop_deliveries(overdue)

    def _stop_deliveries(self, surplus: Sequence[Delivery]) -> None:
        self.capacity = 0
        unserved = [self._subscriptions[delivery.message.queue] for delivery in surplus]
        # A queue whose job is running would deliver its next one out of turn.
        served = [
            subscription
            for subscription in self._subscriptions.values()
            if subscription.session is not None and subscription.session.open
        ]
        for subscription in dict.fromkeys(unserved + served):
            if self.strict_order is None:
                self._turns.add(subscription)
            subscription.unsubscribe()
            subscription.after_cancel(functools.partial(self._requeue_surplus, subscription))

    def _requeue_surplus(self, subscription: Subscription) -> None:
        """Requeue the deliveries of cancelled subscriptions that the worker has not taken."""
        surplus = self.mailbox.withdraw(
            lambda delivery: (
                delivery.message.queue == subscription.queue
                and delivery.receipt.generation != subscription.generation
            )
        )
        self.settlement.requeue((delivery.receipt, delivery.message) for delivery in surplus)
        self.mailbox.wake()  # the worker may have room by now

    def _apply_control(self) -> None:
        """Apply cancel, pause and resume requests."""
        if self.control is None or self._is_stopped:
            return
        self.mailbox.mark_cancelled()
        self.on_control()
        paused = self.control.paused
        for queue, subscription in self._subscriptions.items():
            if subscription.is_paused == (queue in paused):
                continue
            subscription.is_paused = queue in paused
            if subscription.is_paused:
                subscription.unsubscribe()
                subscription.after_cancel(functools.partial(self._requeue_surplus, subscription))
            elif self.strict_order is None:
                subscription.widen(max(1, self.capacity))
            else:
                self.mailbox.wake()


class EarlyArrivals:
    """Recognises delayed jobs that arrive before their time, so that the consumer delays them again.

    The server uses the lower of a queue's own TTL and a policy's, so a `message-ttl` policy shortens the delays.
    """

    def __init__(self) -> None:
        self._warned = -math.inf

    def is_early(self, message: Message) -> bool:
        """Tell whether more than one delay step of a job's delay is left, and warn of the cause."""
        left = ((message.due or 0) - now_ms()) / 1000
        if left > _NOTABLY_EARLY and time.monotonic() > self._warned + _WARNING_INTERVAL:
            self._warned = time.monotonic()
            _log.warning(
                "A delayed job arrived %.0f s early and is delayed again. Check that the clocks agree, and that no "
                "policy sets `message-ttl` for the queues of dibs: it also drops waiting jobs. job=%s queue=%s",
                left,
                message.id,
                message.queue,
            )
        return left > DELAY_STEP
