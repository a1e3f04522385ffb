"""Protects long jobs from the server's consumer timeout by replacing their deliveries with copies.

The timeout (30 minutes by default) applies before RabbitMQ 3.12, and later to queues without dibs' arguments. The
copy goes to a lease queue that only this consumer reads. The original is acknowledged when the copy has arrived. If
the worker dies, the copy expires and is dead-lettered back to its work queue.

Renewal also bounds the server's disk use: before 4.3, a quorum queue keeps its whole log from the oldest
unacknowledged message on.
"""

import asyncio
import functools
import logging
import os
import re
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.background import threadsafe_callback
from dibs.brokers.rabbitmq.amqp.channel import MOST_CONSUMERS, Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, Encoded
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.batch import PublishBatch
from dibs.brokers.rabbitmq.queues.consumer.held import ChannelSession, HeldMessage, key_of
from dibs.brokers.rabbitmq.queues.consumer.recovery import copy_of
from dibs.brokers.rabbitmq.queues.consumer.settlement import Acknowledger
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.brokers.rabbitmq.queues.topology import LONG_RUN, QUORUM, Topology
from dibs.model.message import Message

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds between renewals: two thirds of the server's default timeout.
_INTERVAL = 20 * 60.0
#: The renewal interval as a fraction of a timeout that the server has reported.
_FRACTION = 0.5
#: The time between checks as a fraction of the interval.
_CHECK_FRACTION = 0.05
#: Seconds that the copies may take to be stored and to come here.
_COPY_TIMEOUT = 60.0
#: Milliseconds after which an undelivered copy returns to its work queue. The server pushes copies at once, so this
#: can be short even on a slow network.
_TTL = 5_000
#: Milliseconds after which the server deletes an unused lease queue: a week. Held messages do not count as use, and
#: copies may have to wait for a work queue that is full or has no leader.
_EXPIRES = 7 * 86_400_000


class Renewal:
    """Renews one consumer's deliveries. Runs on its I/O thread."""

    def __init__(
        self, topology: Topology, settlement: Acknowledger, producer: Callable[[], RabbitProducer], location: str
    ) -> None:
        self.interval = _INTERVAL
        self._topology = topology
        self._settlement = settlement
        self._producer = producer
        self._location = location
        self._name = os.urandom(6).hex()
        self._connection: AmqpConnection | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._round: asyncio.Task[None] | None = None
        #: Whether all deliveries need renewal, and whether lease copies do.
        self._is_needed = self._is_needed_again = False
        self._is_refused = False
        #: The most lease queues that one channel consumes.
        self._most_queues = MOST_CONSUMERS
        #: The declared lease queues, and those that may still have a copy.
        self._made: set[str] = set()
        #: The exchange through which copies return. With `declare=False`, a queue may not be bound to dibs' own.
        self._way_back = topology.names.exchange if topology.may_declare else ""
        self._may_have_copies: set[str] = set()

    def begin(self, connection: AmqpConnection) -> None:
        """Watch the deliveries of this connection."""
        if self._connection is None and _is_old(connection):
            _log.info(
                "This RabbitMQ requeues jobs that run longer than its consumer_timeout, so they are renewed every "
                "%.0f min. consumer_timeout = 31536000000 in its rabbitmq.conf lifts the limit. broker=%s",
                self.interval / 60,
                self._location,
            )
        self._connection = connection
        if _is_old(connection):
            self._is_needed_again = True
        if connection.release < (4, 3):
            self._is_needed = True
        self._is_refused = False
        self._set_timer()

    def learn(self, reason: Exception, *, is_lease: bool) -> bool:
        """Tell whether a channel was closed by the timeout; then renew in time from now on."""
        self._most_queues = errors.consumer_limit_of(reason) or self._most_queues
        found = re.search(r"Timeout value used: (\d+) ms", errors.words_of(reason))
        if found is None:
            return False
        self.interval = min(self.interval, int(found[1]) / 1000 * _FRACTION)
        self._is_needed = True
        self._is_needed_again = self._is_needed_again or is_lease
        self._set_timer()
        return True

    async def stop(self) -> None:
        """Stop renewing. A running round finishes, or both originals and copies would be requeued."""
        self._is_refused = True
        if self._round is not None:
            await asyncio.wait([self._round])

    async def close(self) -> None:
        """Delete the lease queues that cannot contain a requeued copy."""
        if self._timer is not None:
            self._timer.cancel()
        if self._round is not None:
            self._round.cancel()
        for session in self._settlement.sessions:
            self._leave(session)
        if self._connection is None or not self._connection.is_open or not self._made - self._may_have_copies:
            return
        channel = await Channel.open(self._connection)
        for queue in self._made - self._may_have_copies:
            await channel.call(channel.raw.queue_delete, queue=self._lease(queue))
        await channel.close()

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(self.interval * _CHECK_FRACTION, self._renew_due)

    def _renew_due(self) -> None:
        """Start renewing the deliveries that are due."""
        now = time.monotonic()
        aged = [hold for session in self._settlement.sessions for hold in session.aged(now, self.interval)]
        due = [
            (hold, message) for hold, message in self._settlement.unsettled(aged) if self._is_in_danger(hold, message)
        ]
        if due and not self._is_refused and (self._round is None or self._round.done()):
            self._round = asyncio.get_running_loop().create_task(self._renew_all(due))
        self._set_timer()

    def _is_in_danger(self, hold: HeldMessage, message: Message) -> bool:
        if hold.session is not None and hold.session.is_lease:
            return self._is_needed_again
        # A queue that dibs did not declare may have any arguments.
        return self._is_needed or not self._topology.may_declare or message.queue in self._topology.foreign

    async def _renew_all(self, due: Sequence[tuple[HeldMessage, Message]]) -> None:
        """Renew in groups of queues, because each queue needs a consumer."""
        queues, size = sorted({message.queue for _, message in due}), self._most_queues
        for first in range(0, len(queues), size):
            if not self._is_refused:
                await self._renew([each for each in due if each[1].queue in queues[first : first + size]])

    async def _renew(self, due: Sequence[tuple[HeldMessage, Message]]) -> None:
        """Replace these deliveries with copies on one new channel."""
        connection = self._connection
        if connection is None or not connection.is_open:
            return
        queues = {message.queue for _, message in due}
        try:
            channel = await Channel.open(connection)
            for queue in queues:
                await self._declare(channel, queue)
        except exceptions.ChannelClosedByBroker as error:
            if self._way_back:
                self._refuse(error)
            else:  # this user may not write to the default exchange: the next renewal tries dibs' own
                self._way_back = self._topology.names.exchange
            return
        except exceptions.AMQPError:
            return  # the connection and its deliveries are lost
        if not channel.is_open:
            return  # the same, seen too late
        session = self._settlement.open_session(channel, is_lease=True)
        channel.watch(functools.partial(self._on_session_closed, session))
        are_clean = queues - self._may_have_copies
        self._may_have_copies |= queues
        batch = self._copies(due)
        session.is_filling = True
        try:
            count = await self._bring(batch, session, queues)
        except exceptions.AMQPError:
            return  # the channel's watcher handles the loss
        finally:
            session.is_filling = False
        if count == len(due):
            self._may_have_copies -= are_clean
            _log.info("The hold on long jobs is renewed. jobs=%s", ",".join(message.id for _, message in due))
        else:
            trouble = batch.error or batch.trouble or f"{count} of {len(due)} copies arrived in time"
            _log.warning("The hold on long jobs can't be renewed; retrying. error=%s", trouble)
        self._settlement.close_if_done(session)

    async def _declare(self, channel: Channel, queue: str) -> None:
        """Declare the lease queue, which also resets its expiry. `declare=False` does not apply to it."""
        names = self._topology.names
        await channel.call(
            channel.raw.queue_declare,
            queue=self._lease(queue),
            durable=True,
            arguments=QUORUM
            | {
                "x-message-ttl": _TTL,
                "x-expires": _EXPIRES,
                "x-dead-letter-exchange": self._way_back,
                "x-dead-letter-routing-key": names.stored(queue),
                "x-dead-letter-strategy": "at-least-once",
                "x-overflow": "reject-publish",  # at-least-once dead-lettering requires it
            },
        )
        await channel.call(
            channel.raw.queue_bind,
            queue=self._lease(queue),
            exchange=names.exchange,
            routing_key=self._lease(queue),
        )
        self._made.add(queue)

    def _copies(self, due: Sequence[tuple[HeldMessage, Message]]) -> PublishBatch:
        """Return a batch of copies, and register them as expected."""
        nonce, exchange = os.urandom(6).hex(), self._topology.names.exchange
        envelopes = []
        for index, (hold, message) in enumerate(due):
            put = f"{nonce}-{index}"
            header = wire.encode(copy_of(hold, message), put)
            envelopes.append(Envelope(exchange, self._lease(message.queue), header, message.body, message.id))
            self._settlement.expected.expect(key_of(message, put), hold)
        return PublishBatch(envelopes, nonce=nonce, queues=frozenset())

    async def _bring(self, batch: PublishBatch, session: ChannelSession, queues: Iterable[str]) -> int:
        """Publish copies while consuming the lease queues. Return how many arrived."""
        raw, strange, count, are_here = session.channel.raw, list[int](), 0, asyncio.Event()

        def take(queue: str, _: Any, method: Any, properties: Encoded, body: bytes) -> None:
            nonlocal count
            received = wire.decode(properties.data, body, queue, redelivered=method.redelivered)
            key = key_of(received.message, received.marks.put)
            if self._settlement.recognise(key, session, method.delivery_tag, 0, received.returns):
                count += 1
                if count == len(batch.envelopes):
                    are_here.set()
            elif (received.marks.put or "").startswith(f"{batch.nonce}-"):
                raw.basic_ack(method.delivery_tag)  # published twice by a lost connection, and held already
            else:
                strange.append(method.delivery_tag)

        for queue in queues:
            await session.channel.call(
                raw.basic_consume,
                queue=self._lease(queue),
                on_message_callback=functools.partial(take, queue),
                consumer_tag=queue,
                arguments={"x-consumer-timeout": LONG_RUN},
            )
        await self._publish(batch, are_here)
        for queue in queues:
            await session.channel.call(raw.basic_cancel, consumer_tag=queue)
        for tag in strange:  # left by a lost channel; they expire into their work queue
            raw.basic_nack(tag, requeue=True)
        return count

    async def _publish(self, batch: PublishBatch, are_here: asyncio.Event) -> None:
        """Publish copies and, if they are stored, wait for their arrival."""
        producer, landed = self._producer(), asyncio.Event()
        producer.submit(batch, threadsafe_callback(landed.set))
        try:
            async with asyncio.timeout(_COPY_TIMEOUT):
                await landed.wait()
                if batch.is_stored:
                    await are_here.wait()
        except TimeoutError:
            pass  # the caller counts the missing copies
        finally:
            producer.recall(batch)

    def _on_session_closed(self, session: ChannelSession, reason: Exception) -> None:
        """Expect a lost channel's copies, which return through their work queue."""
        self._leave(session)
        self._settlement.lose(session, ())
        self.learn(reason, is_lease=True)

    def _leave(self, session: ChannelSession) -> None:
        """Mark the lease queues to which this session's messages return."""
        if session.is_lease:
            self._may_have_copies.update(hold.key[0] for hold in session.open.values() if hold.key is not None)

    def _refuse(self, error: Exception) -> None:
        self._is_refused = True
        _log.warning(
            "The hold on long jobs can't be renewed. Allow this user to declare queues named %s. Otherwise a long "
            "job keeps its queue from freeing disk space before RabbitMQ 4.3, and may run again after 30 min unless "
            "rabbitmq.conf has consumer_timeout = 31536000000. error=%s",
            self._topology.names.lease("*", "*"),
            errors.text_of(error),
        )

    def _lease(self, queue: str) -> str:
        return self._topology.names.lease(self._name, queue)


def _is_old(connection: AmqpConnection) -> bool:
    """Tell whether the server ignores the consumer timeout that a queue is declared with."""
    return connection.release < (3, 12)
