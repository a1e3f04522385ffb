"""Keeps long jobs from the server's consumer_timeout: what is held for long is held anew, as a copy.

RabbitMQ before 3.12 takes away what was not acknowledged for that long (30 minutes, unless set otherwise), and
later ones do for queues that lack dibs' arguments. The copy goes to a queue that this consumer alone reads, its
original is acknowledged when the copy is in hand, and the delivery stays what it was. Should this worker die, the
copy's time there is over at once and it goes back to the queue it came from. That time is short, so copies are not
fetched when all are stored, which takes a slow line long: each is pushed here as soon as it is.

Renewal also bounds the server's disk use: before 4.3, a quorum queue keeps its whole log from the oldest
unacknowledged message on.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import os
import re
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors as faults
from dibs.brokers.rabbitmq.amqp.background import come_back
from dibs.brokers.rabbitmq.amqp.channel import Channel, Letter
from dibs.brokers.rabbitmq.amqp.connection import Connection, Encoded
from dibs.brokers.rabbitmq.queues import wire
from dibs.brokers.rabbitmq.queues.batch import Flight
from dibs.brokers.rabbitmq.queues.held import Hold, Lane, key_of
from dibs.brokers.rabbitmq.queues.producer import Producer
from dibs.brokers.rabbitmq.queues.requeues import copy_of
from dibs.brokers.rabbitmq.queues.settlement import Holds
from dibs.brokers.rabbitmq.queues.topology import LONG_RUN, QUORUM, Topology
from dibs.model.message import Message

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds after which a hold is renewed: two thirds of the timeout that servers have unless told otherwise.
_INTERVAL = 20 * 60.0
#: The part of a timeout that we were told after which a hold is renewed.
_FRACTION = 0.5
#: The part of the interval after which we look again.
_LOOK = 0.05
#: Seconds that the copies may take to be stored and to come here.
_COPY_TIMEOUT = 60.0
#: Milliseconds that a copy may lie in a lease queue. Afterwards it goes back, also when its worker has died. It may
#: be short as the server pushes copies here at once: what is on its way here lies there no more.
_TTL = 5_000
#: Milliseconds without use after which the server deletes a lease queue: a week. What is in a worker's hands does
#: not count as use, so it must be far longer than a renewal; and what can't go back at once, as its queue is full or
#: has no leader, must not go with it.
_EXPIRES = 7 * 86_400_000


class Renewal:
    """Of what one consumer holds. On its I/O thread."""

    def __init__(self, topology: Topology, holds: Holds, producer: Callable[[], Producer], location: str) -> None:
        self.interval = _INTERVAL
        self._topology = topology
        self._holds = holds
        self._producer = producer
        self._location = location
        self._name = os.urandom(6).hex()
        self._connection: Connection | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._round: asyncio.Task[None] | None = None
        #: Whether all that is held is in danger, and what is held by a lease.
        self._is_needed = self._is_needed_again = False
        self._is_refused = False
        #: Lease queues that were made, and those of them that a copy may still be in.
        self._made: set[str] = set()
        #: The exchange by which copies go back. A queue that is not ours to declare need not be bound to our own.
        self._way_back = topology.names.exchange if topology.may_declare else ""
        self._astray: set[str] = set()

    def begin(self, connection: Connection) -> None:
        """Look after what is held by this connection."""
        if self._connection is None and _is_old(connection):
            _log.info(
                "This RabbitMQ takes jobs away that run longer than its consumer_timeout, so they are renewed every "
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
        self._look_again()

    def learn(self, reason: Exception, *, is_lease: bool) -> bool:
        """Tell whether a channel was closed by the timeout; then renew in time from now on."""
        found = re.search(r"Timeout value used: (\d+) ms", faults.text_of(reason))
        if found is None:
            return False
        self.interval = min(self.interval, int(found[1]) / 1000 * _FRACTION)
        self._is_needed = True
        self._is_needed_again = self._is_needed_again or is_lease
        self._look_again()
        return True

    async def stop(self) -> None:
        """Renew nothing more. What has begun comes to its end, else originals and copies would both go back."""
        self._is_refused = True
        if self._round is not None:
            await asyncio.wait([self._round])

    async def close(self) -> None:
        """Delete the lease queues that are empty. What was held by a lease has been let go of, and may be in them."""
        if self._timer is not None:
            self._timer.cancel()
        if self._round is not None:
            self._round.cancel()
        for lane in self._holds.lanes:
            self._leave(lane)
        if self._connection is None or not self._connection.is_open or not self._made - self._astray:
            return
        channel = await Channel.open(self._connection)
        for queue in self._made - self._astray:
            await channel.call(channel.raw.queue_delete, queue=self._lease(queue))
        await channel.close()

    def _look_again(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(self.interval * _LOOK, self._look)

    def _look(self) -> None:
        """Begin to renew what has been held for long."""
        now = time.monotonic()
        aged = [hold for lane in self._holds.lanes for hold in lane.aged(now, self.interval)]
        due = [(hold, message) for hold, message in self._holds.unsettled(aged) if self._is_in_danger(hold, message)]
        if due and not self._is_refused and (self._round is None or self._round.done()):
            self._round = asyncio.get_running_loop().create_task(self._renew(due))
        self._look_again()

    def _is_in_danger(self, hold: Hold, message: Message) -> bool:
        if hold.lane is not None and hold.lane.is_lease:
            return self._is_needed_again
        # What is not ours to declare may have any arguments.
        return self._is_needed or not self._topology.may_declare or message.queue in self._topology.foreign

    async def _renew(self, due: Sequence[tuple[Hold, Message]]) -> None:
        """Hold each of these anew, as a copy, all by one fresh channel: they are due together the next time too."""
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
            else:  # this user may not write to the default exchange: the next look tries ours
                self._way_back = self._topology.names.exchange
            return
        except exceptions.AMQPError:
            return  # the connection is lost, and what it held with it
        if not channel.is_open:
            return  # the same, seen too late
        lane = self._holds.open_lane(channel, is_lease=True)
        channel.watch(functools.partial(self._on_lane_closed, lane))
        are_clean = queues - self._astray
        self._astray |= queues
        flight = self._copies(due)
        lane.is_filling = True
        try:
            count = await self._bring(flight, lane, queues)
        except exceptions.AMQPError:
            return  # the channel is lost, and has told
        finally:
            lane.is_filling = False
        if count == len(due):
            self._astray -= are_clean
            _log.info("The hold on long jobs is renewed. jobs=%s", ",".join(message.id for _, message in due))
        else:
            trouble = flight.error or flight.trouble or f"{count} of {len(due)} copies arrived in time"
            _log.warning("The hold on long jobs can't be renewed; trying on. error=%s", trouble)
        self._holds.close_if_done(lane)

    async def _declare(self, channel: Channel, queue: str) -> None:
        """Make the lease queue, or say that it is in use. Even with `declare=False`: it is the worker's own."""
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
                "x-overflow": "reject-publish",  # which at-least-once asks for
            },
        )
        await channel.call(
            channel.raw.queue_bind,
            queue=self._lease(queue),
            exchange=names.exchange,
            routing_key=self._lease(queue),
        )
        self._made.add(queue)

    def _copies(self, due: Sequence[tuple[Hold, Message]]) -> Flight:
        """Return copies of what is held, each of them expected from now on."""
        nonce, exchange = os.urandom(6).hex(), self._topology.names.exchange
        letters = []
        for index, (hold, message) in enumerate(due):
            put = f"{nonce}-{index}"
            header = wire.encode(copy_of(hold, message), put)
            letters.append(Letter(exchange, self._lease(message.queue), header, message.body, message.id))
            self._holds.expected.expect(key_of(message, put), hold)
        return Flight(letters, nonce=nonce, queues=frozenset())

    async def _bring(self, flight: Flight, lane: Lane, queues: Iterable[str]) -> int:
        """Hand copies over, and take whatever comes to the lease queues meanwhile. Returns how many copies came."""
        raw, strange, count, are_here = lane.channel.raw, list[int](), 0, asyncio.Event()

        def take(queue: str, _: Any, method: Any, properties: Encoded, body: bytes) -> None:
            nonlocal count
            received = wire.decode(properties.data, body, queue, redelivered=method.redelivered)
            key = key_of(received.message, received.marks.put)
            if self._holds.recognise(key, lane, method.delivery_tag, 0, received.returns):
                count += 1
                if count == len(flight.letters):
                    are_here.set()
            elif (received.marks.put or "").startswith(f"{flight.nonce}-"):
                raw.basic_ack(method.delivery_tag)  # published twice by a lost connection, and held already
            else:
                strange.append(method.delivery_tag)

        for queue in queues:
            await lane.channel.call(
                raw.basic_consume,
                queue=self._lease(queue),
                on_message_callback=functools.partial(take, queue),
                consumer_tag=queue,
                arguments={"x-consumer-timeout": LONG_RUN},
            )
        await self._hand_over(flight, are_here)
        for queue in queues:
            await lane.channel.call(raw.basic_cancel, consumer_tag=queue)
        for tag in strange:  # left over from what was lost: they go back where they came from
            raw.basic_nack(tag, requeue=True)
        return count

    async def _hand_over(self, flight: Flight, are_here: asyncio.Event) -> None:
        """Publish copies, and wait until they are here, if they can be stored."""
        producer, landed = self._producer(), asyncio.Event()
        producer.submit(flight, come_back(landed.set))
        try:
            async with asyncio.timeout(_COPY_TIMEOUT):
                await landed.wait()
                if flight.is_stored:
                    await are_here.wait()
        except TimeoutError:
            pass  # the caller sees what is missing
        finally:
            producer.recall(flight)

    def _on_lane_closed(self, lane: Lane, reason: Exception) -> None:
        """Expect what was held by a lease: it goes back by itself, and comes again."""
        self._leave(lane)
        self._holds.lose(lane, ())
        self.learn(reason, is_lease=True)

    def _leave(self, lane: Lane) -> None:
        """Count the lease queues as full to which something goes back from this lane."""
        if lane.is_lease:
            self._astray.update(hold.key[0] for hold in lane.open.values() if hold.key is not None)

    def _refuse(self, error: Exception) -> None:
        self._is_refused = True
        _log.warning(
            "The hold on long jobs can't be renewed. Allow this user to declare queues named %s. Otherwise a long "
            "job keeps its queue from freeing disk space before RabbitMQ 4.3, and may run again after 30 min unless "
            "rabbitmq.conf has consumer_timeout = 31536000000. error=%s",
            self._topology.names.lease("*", "*"),
            faults.text_of(error),
        )

    def _lease(self, queue: str) -> str:
        return self._topology.names.lease(self._name, queue)


def _is_old(connection: Connection) -> bool:
    """Tell whether the server ignores the consumer timeout that a queue is declared with."""
    return connection.release < (3, 12)
