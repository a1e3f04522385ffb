"""The subscription to one queue, on its own channel. Runs on the consumer's I/O thread.

The server refuses a consumer by closing its channel, and a queue whose node is dead can block a channel for a minute.
With one channel per queue, neither affects the other queues. An unavailable queue is retried.
"""

import asyncio
import contextlib
import functools
import logging
import os
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.channel import Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.deliveries import DeliveryReader, RawDelivery
from dibs.brokers.rabbitmq.amqp.lease import keep_lease
from dibs.brokers.rabbitmq.queues.consumer.held import ChannelSession
from dibs.brokers.rabbitmq.queues.consumer.mailbox import DeliveryMailbox
from dibs.brokers.rabbitmq.queues.consumer.settlement import Acknowledger
from dibs.brokers.rabbitmq.queues.topology import LONG_RUN, Topology
from dibs.errors import BrokerUnavailable, DibsError
from dibs.model.backoff import Backoff

_log = logging.getLogger("dibs.rabbitmq")

#: The pause before a retry. Its jitter spreads the retries of many workers.
_BACKOFF = Backoff(first=1.0, limit=8.0)
#: Seconds without an answer after which a queue is reported as unavailable.
_ANSWER_TIMEOUT = 5.0
#: Seconds that declaring and consuming on a test connection may take.
_TEST_TIMEOUT = 20.0
#: Seconds between checks whether a useless channel or connection can be closed.
_CLOSE_INTERVAL = 0.25
_CLOSED = "The server closed a consumer's channel and will redeliver its jobs. queue=%s error=%s"


class Subscriber(Protocol):
    """The object that all subscriptions of a consumer deliver to."""

    settlement: Acknowledger
    mailbox: DeliveryMailbox
    #: Limits the number of test connections.
    test_connections: asyncio.Semaphore
    #: The most consumers on one channel.
    most_consumers: int

    def on_ready(self, subscription: Subscription) -> None:
        """Note that the subscription has a new channel without consumers."""
        ...

    def on_crowded(self) -> None:
        """Note that a subscription has cancelled its consumers, because its channel could take no more."""
        ...

    def on_health(self, subscription: Subscription) -> None:
        """Note that the subscription's `error` has changed."""
        ...

    def on_arrivals(self, subscription: Subscription, session: ChannelSession, batch: Sequence[RawDelivery]) -> None:
        """Take deliveries."""
        ...

    def on_closed(self, session: ChannelSession, reason: Exception) -> bool:
        """Note that a session's channel closed. Return whether the consumer timeout was the cause."""
        ...


class Subscription:
    """Keeps the AMQP consumers of one queue at the prefetch that the receiver asks for."""

    def __init__(self, queue: str, topology: Topology, receiver: Subscriber) -> None:
        self.queue = queue
        self.session: ChannelSession | None = None
        #: Why the queue is unavailable.
        self.error: Exception | None = None
        #: Rises with each `unsubscribe`. A delivery carries the number under which it was requested.
        self.generation = 0
        #: The deliveries up to this generation are requeued, because an earlier one found no room.
        self.refused_generation = -1
        self.is_paused = False
        self._topology = topology
        self._receiver = receiver
        self._background = BackgroundTasks()
        self._task: asyncio.Task[None] | None = None
        self._has_work = asyncio.Event()
        #: The total prefetch that was asked for, and the prefetch of each consumer tag.
        self._wanted = 0
        self._consumers: dict[str, int] = {}
        #: Consumer tags to cancel, and the functions to call afterwards.
        self._obsolete: list[str] = []
        self._after_cancel: list[Callable[[], object]] = []
        #: Is set when the messages that the queue had ready have arrived.
        self._flushed: asyncio.Event | None = None
        self._received = 0
        self._failures = 0
        self._is_cancelled = self._is_timed_out = False
        #: None: assume that a queue which was declared without arguments is classic.
        self._is_classic: bool | None = None
        #: The connection was lost during a request of this subscription, which may have been the cause.
        self._needs_test = False

    def start(self, connection: AmqpConnection) -> None:
        """Declare the queue and serve it for as long as this connection lasts."""
        self.close()
        self._task = asyncio.get_running_loop().create_task(self._run(connection))

    @property
    def is_available(self) -> bool:
        """Whether the queue has a channel and is not paused."""
        return self.session is not None and not self.is_paused

    @property
    def is_subscribed(self) -> bool:
        """Whether it has consumers, or is about to."""
        return self._wanted > 0

    def widen(self, prefetch: int) -> None:
        """Raise the total prefetch to at least this number."""
        if prefetch > self._wanted and not self.is_paused:
            self._wanted = prefetch
            self._has_work.set()

    async def fetch(self, count: int, timeout: float) -> bool:
        """Subscribe for `count` messages, and tell whether the queue had that many. Waits `timeout` s at most."""
        if not self.is_available:
            return False
        before, self._flushed = self._received, asyncio.Event()
        self.widen(count)
        self._has_work.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._flushed.wait()
        return self._received - before >= count

    def unsubscribe(self) -> None:
        """Cancel all consumers."""
        self.generation += 1
        self._wanted = 0
        self._obsolete += self._consumers
        self._consumers.clear()
        self._has_work.set()

    def after_cancel(self, function: Callable[[], object]) -> None:
        """Call a function once no cancel is pending. Until then, a requeued message would come straight back."""
        self._after_cancel.append(function)
        self._report_cancelled()

    def fail(self, error: Exception) -> None:
        """Note why the queue is unavailable. A repeated reason is logged once."""
        if self.error is None or errors.code_of(error) != errors.code_of(self.error):
            text = "A queue is unavailable; it is skipped until it is back. queue=%s error=%s"
            _log.warning(text, self.queue, errors.text_of(error))
        self.error = error
        self._receiver.on_health(self)

    def close(self) -> None:
        """Stop serving the queue. The channel stays open for acknowledgements."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self, connection: AmqpConnection) -> None:
        while connection.is_open:
            try:
                if self._needs_test:
                    await self._try_apart(connection)
                await self._topology.ensure(connection, [self.queue])
                await self._serve(*await self._open(connection))
            except (exceptions.AMQPError, DibsError) as error:
                if connection.is_closed or connection.is_closing:
                    self._needs_test |= errors.code_of(error) >= errors.NOT_IMPLEMENTED
                    return
                if not self._is_classic and errors.argument_of(error) == "x-consumer-timeout":
                    self._is_classic = True
                    continue
                if self._is_timed_out or "unknown delivery tag" in errors.words_of(error):
                    _log.warning(_CLOSED, self.queue, error)  # a delivery caused it, not the pending request
                else:
                    self.fail(error)
            if not self._is_timed_out:
                self._failures += 1
                await asyncio.sleep(_BACKOFF.delay_after(self._failures))
            self._is_timed_out = False
            self._topology.forget([self.queue])

    async def _try_apart(self, shared: AmqpConnection) -> None:
        """Consume briefly on a test connection: a quorum queue without a leader closes its consumer's connection."""
        async with self._receiver.test_connections:
            try:
                connection = await shared.open_another()
            except exceptions.AMQPError, ConnectionError:
                return  # a connection limit must not exclude the queue for ever
            try:
                async with asyncio.timeout(_TEST_TIMEOUT):
                    await self._topology.ensure(connection, [self.queue])
                    session, arrivals = await self._open(connection)
                    channel, tag = session.channel, self._new_tag(arrivals)
                    self._obsolete.append(tag)
                    await channel.call(channel.raw.basic_qos, prefetch_count=1)
                    await self._consume(channel, tag)
                    await self._cancel(channel, arrivals)
                    if any(hold.replacement is not None for hold in session.open.values()):
                        await self._receiver.settlement.republisher.finish()
                    connection.close()
                    await connection.ended.wait()
            except TimeoutError as error:
                raise _no_answer(_TEST_TIMEOUT) from error
            finally:
                self._drop_session()
                connection.abort()
        self._needs_test = False

    async def _open(self, connection: AmqpConnection) -> tuple[ChannelSession, DeliveryReader]:
        channel = await Channel.open(connection)
        if channel.reason is not None:
            raise channel.reason
        session = self._receiver.settlement.open_session(channel)
        channel.watch(functools.partial(self._on_closed, session))
        channel.raw.add_on_cancel_callback(self._on_cancelled)
        return session, DeliveryReader(channel, functools.partial(self._on_arrivals, session))

    async def _serve(self, session: ChannelSession, arrivals: DeliveryReader) -> None:
        """Carry out requests, one at a time, until the channel closes."""
        channel = session.channel
        self.session, self._wanted, self._is_cancelled = session, 0, False
        if self.error is not None:
            self.widen(1)  # only a consumer shows that the queue is available again
        self._receiver.on_ready(self)
        while channel.is_open:
            self._has_work.clear()
            if self._obsolete:
                await self._cancel(channel, arrivals)
            elif self._is_cancelled:
                self._drop_session()
                self._background.begin(_close_when_empty(session))
                _log.warning("A queue was deleted while it was consumed from, or its node died. queue=%s", self.queue)
                raise BrokerUnavailable("the server cancelled the consumer")
            elif self.is_paused and self.error is not None:
                self._recover()  # it was declared again, and a paused queue gets no consumer that could show more
            elif (more := self._wanted - sum(self._consumers.values())) > 0:
                if len(self._consumers) < self._receiver.most_consumers:
                    await self._subscribe(channel, arrivals, more)
                else:  # one consumer for the worker's free room replaces them; their deliveries stay
                    self.unsubscribe()
                    self._receiver.on_crowded()
            elif (flushed := self._flushed) is not None:
                self._flushed = None
                await channel.round_trip()
                flushed.set()
            else:
                await self._has_work.wait()
        if channel.connection.is_open:
            _log.warning(_CLOSED, self.queue, channel.reason)

    async def _subscribe(self, channel: Channel, arrivals: DeliveryReader, prefetch: int) -> None:
        """Add a consumer, because the prefetch of an existing one cannot be changed."""
        generation = self.generation
        await channel.call(channel.raw.basic_qos, prefetch_count=prefetch)
        if generation != self.generation:
            return
        tag = self._new_tag(arrivals)
        self._consumers[tag] = prefetch
        watchdog = asyncio.get_running_loop().create_task(self._watch_consume(channel.connection))
        try:
            await self._consume(channel, tag)
        finally:
            watchdog.cancel()
            self._needs_test = not channel.connection.is_open  # the server does not always say why it closed it
        self._recover()

    def _recover(self) -> None:
        self._failures = 0
        if self.error is not None:
            _log.info("A queue is available again. queue=%s", self.queue)
            self.error = None
            self._receiver.on_health(self)

    async def _watch_consume(self, connection: AmqpConnection) -> None:
        """Report a consume that gets no answer, and reconnect if the whole connection is silent.

        Before the server closes a connection, it waits for all its channels, also for those that a dead node blocks.
        """
        await asyncio.sleep(_ANSWER_TIMEOUT)
        self.fail(_no_answer(_ANSWER_TIMEOUT))
        is_alive = asyncio.Event()
        self._background.begin(_ping(connection, is_alive))
        await asyncio.sleep(_ANSWER_TIMEOUT)
        while not is_alive.is_set() and connection.is_open:
            # The network may only be slow, and running jobs would be redelivered.
            if not self._receiver.mailbox.taken():
                connection.abort()
            await asyncio.sleep(_CLOSE_INTERVAL)

    def _new_tag(self, arrivals: DeliveryReader) -> str:
        tag = f"{self.queue}-{os.urandom(4).hex()}"
        arrivals.expect(tag, self.queue, self.generation)
        return tag

    async def _consume(self, channel: Channel, tag: str) -> None:
        # RabbitMQ 4.3 lifts the timeout of any quorum queue for this argument, and refuses it for a classic queue.
        is_classic = self.queue in self._topology.classic if self._is_classic is None else self._is_classic
        await channel.call(
            channel.raw.basic_consume,
            queue=self._topology.names.stored(self.queue),
            on_message_callback=lambda *_: None,  # `DeliveryReader` intercepts the deliveries
            consumer_tag=tag,
            arguments=None if is_classic else {"x-consumer-timeout": LONG_RUN},
        )

    async def _cancel(self, channel: Channel, arrivals: DeliveryReader) -> None:
        tags = tuple(self._obsolete)
        await channel.cancel(tags)
        for tag in tags:
            arrivals.end(tag)
        del self._obsolete[: len(tags)]
        self._report_cancelled()

    def _report_cancelled(self) -> None:
        while self._after_cancel and not self._obsolete:
            self._after_cancel.pop(0)()

    def _on_arrivals(self, session: ChannelSession, batch: Sequence[RawDelivery]) -> None:
        self._received += len(batch)
        self._receiver.on_arrivals(self, session, batch)

    def _on_cancelled(self, frame: Any) -> None:
        if frame.method.consumer_tag in self._consumers:
            self._is_cancelled = True
            self._is_classic = False  # 4.3 also cancels at a timeout, and a virtual host may default to quorum queues
            self.unsubscribe()

    def _on_closed(self, session: ChannelSession, reason: Exception) -> None:
        self._is_timed_out = self._receiver.on_closed(session, reason)
        if session is self.session:
            self._drop_session()

    def _drop_session(self) -> None:
        self.session = None
        self._consumers.clear()
        self._obsolete.clear()
        self.unsubscribe()
        self._report_cancelled()


async def serve_apart(shared: AmqpConnection, subscriptions: Sequence[Subscription]) -> None:
    """Serve subscriptions that `shared` has no channels for on another connection, until cancelled."""
    while True:
        try:
            connection = await shared.open_another()
        except (exceptions.AMQPError, ConnectionError) as error:
            for subscription in subscriptions:
                subscription.fail(
                    BrokerUnavailable(f"channel_max is too low, and another connection failed: {error!r}")
                )
        else:
            lease = asyncio.create_task(keep_lease(connection))
            for subscription in subscriptions:
                subscription.start(connection)
            try:
                await connection.ended.wait()
            finally:
                lease.cancel()
                connection.abort()
        await asyncio.sleep(_BACKOFF.first)


async def _ping(connection: AmqpConnection, answered: asyncio.Event) -> None:
    with contextlib.suppress(exceptions.AMQPError):  # the link reports a lost connection
        channel = await Channel.open(connection)
        answered.set()
        await channel.close()


async def _close_when_empty(session: ChannelSession) -> None:
    """Keep a channel open for the jobs that still run: an outcome is recorded only while its delivery is held."""
    while session.channel.is_open:
        if not session.open:
            session.channel.raw.close()
        await asyncio.sleep(_CLOSE_INTERVAL)


def _no_answer(seconds: float) -> BrokerUnavailable:
    return BrokerUnavailable(f"no answer within {seconds:g} s")
