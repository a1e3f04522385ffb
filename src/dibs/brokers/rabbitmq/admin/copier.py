"""Puts messages that were only read back into their queue, without using up the queue's delivery limit.

Before 4.3, RabbitMQ counts every requeue and drops a message at the limit. A policy can set that limit on any quorum
queue, and AMQP does not show policies. So each message is replaced by a copy, whose count starts at zero. The
original is acknowledged after the copy is confirmed: a crash in between duplicates one batch and loses nothing.
"""

import asyncio
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import islice

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.admin import verbatim
from dibs.brokers.rabbitmq.admin.browser import Browsed, Receipt
from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope, reach_queue
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.publisher import PublishState, publish_confirmed
from dibs.brokers.rabbitmq.queues.topology import LEVELS, Names, splits_levels
from dibs.errors import AccessRefused, BrokerBusy, BrokerError
from dibs.model.names import DEAD_SUFFIX

#: The most messages of a batch, and about its largest size.
_BATCH, _BATCH_BYTES = 500, 8 * 1024 * 1024
#: Copies beyond this size wait in a temporary file.
_MEMORY_BYTES = 32 * 1024 * 1024
#: The bytes of a content header frame beside the properties.
_FRAME_OVERHEAD = 20


class Copier:
    """The copies for one queue. Used by one thread at a time; its coroutines run on the I/O thread."""

    def __init__(self, names: Names, queue: str, exchange: str) -> None:
        self._names = names
        self._queue = queue
        self._exchange = exchange
        self._spool = tempfile.SpooledTemporaryFile(_MEMORY_BYTES)  # noqa: SIM115 -- see `close`
        self._spool_bytes = 0
        #: The offset and size of each copy in the spool, in the order of the queue.
        self._places: dict[Receipt, tuple[int, int]] = {}
        #: For each channel: the tag up to which all are acknowledged, and the acknowledged tags above it.
        self._floors: defaultdict[Channel, int] = defaultdict(int)
        self._above: defaultdict[Channel, set[int]] = defaultdict(set)

    @classmethod
    async def open(cls, connection: AmqpConnection, names: Names, queue: str) -> Copier:
        """Check that copies can be published. `queue` is the name in the server.

        Raises:
            AccessRefused: this user may not publish.
            BrokerBusy: the server blocks publishers.
        """
        why = f"Reading {queue!r} publishes its messages again, so that no delivery limit drops them."
        for exchange in ("", names.exchange):  # the default exchange needs no binding
            try:
                if not await _can_publish(connection, exchange):
                    raise BrokerBusy(f"{why} The server is low on memory or disk space and blocks publishing.")
            except exceptions.ChannelClosedByBroker as error:
                if error.reply_code not in {errors.ACCESS_REFUSED, errors.NOT_FOUND}:
                    raise
            else:
                return cls(names, queue, exchange)
        raise AccessRefused(f"{why} Allow this user to write to the exchange {names.exchange!r}.")

    def add(self, message: Browsed) -> None:
        """Prepare the copy of a message."""
        key, bcc = self._queue, None
        if self._queue == self._names.lost_queue:  # the routing key names the queue that the message was meant for
            key, bcc = "0." * LEVELS + message.routing_key.split(".", LEVELS)[-1], self._queue
        connection = message.channel.connection
        # RabbitMQ 4.0 to 4.2 interleave priorities differently at each reading, and paging would skip letters.
        lowers_priority = self._queue.endswith(DEAD_SUFFIX) and splits_levels(connection)
        header = verbatim.copy_of(message.properties, bcc=bcc, lowers_priority=lowers_priority)
        if len(header) + _FRAME_OVERHEAD > connection.params.frame_max:
            return  # publishing it would close the connection
        data = msgspec.msgpack.encode(Envelope(self._exchange, key, header, message.body))
        try:
            self._spool.write(data)
        except OSError as error:
            raise BrokerError(f"Reading {self._queue!r} needs a temporary file: {error}. Set TMPDIR.") from error
        self._places[message.receipt] = self._spool_bytes, len(data)
        self._spool_bytes += len(data)

    def discard(self, holds: Iterable[Receipt]) -> None:
        """Make no copies of these messages: they are acknowledged."""
        for channel, tag in holds:
            self._places.pop((channel, tag), None)
            above = self._above[channel]
            above.add(tag)
            while self._floors[channel] + 1 in above:
                self._floors[channel] += 1
                above.remove(self._floors[channel])

    async def replace_batch(self, _: AmqpConnection) -> bool:
        """Replace the next messages by their copies, after the last `add`. Return False if there were none.

        Raises:
            BrokerError: the queue did not take every copy. The other originals are still held.
        """
        if not self._places:
            return False
        channel, _tag = next(iter(self._places))
        channel.check()
        envelopes = self._read_batch(channel)
        states = await publish_confirmed(channel.connection, list(envelopes.values()))
        tags = [tag for tag, state in zip(envelopes, states, strict=True) if state == PublishState.STORED]
        if tags and channel.is_open:
            await self._acknowledge(channel, tags)
        if len(tags) < len(envelopes):
            raise BrokerError(f"{self._queue!r} is full, or is not bound to the exchange {self._names.exchange!r}.")
        return True

    def close(self) -> None:
        """Delete the spool."""
        self._spool.close()

    def _read_batch(self, channel: Channel) -> dict[int, Envelope]:
        envelopes, total = {}, 0
        for (holder, tag), (offset, size) in islice(self._places.items(), _BATCH):
            if holder is not channel or total > _BATCH_BYTES:
                break
            self._spool.seek(offset)
            envelopes[tag] = msgspec.msgpack.decode(self._spool.read(size), type=Envelope)
            total += size
        return envelopes

    async def _acknowledge(self, channel: Channel, tags: Sequence[int]) -> None:
        self.discard((channel, tag) for tag in tags)
        span = max((tag for tag in tags if tag <= self._floors[channel]), default=0)
        channel.acknowledge(span, [tag for tag in tags if tag > span])
        await reach_queue(channel, self._queue)


async def _can_publish(connection: AmqpConnection, exchange: str) -> bool:
    """Publish in a transaction that is rolled back. Return False if the server blocks publishers."""
    channel = await Channel.open(connection)
    await channel.call(channel.raw.tx_select)
    answers: asyncio.Queue[bool | Exception] = asyncio.Queue()
    channel.watch(answers.put_nowait)
    connection.watch_alarms(lambda _: answers.put_nowait(False))
    channel.raw.basic_publish(exchange, "", b"-")
    channel.raw.tx_rollback(lambda _: answers.put_nowait(True))
    answer = await answers.get()
    if isinstance(answer, Exception):
        raise answer
    if answer:
        await channel.close()
    return answer
