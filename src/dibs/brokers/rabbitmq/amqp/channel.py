"""An AMQP channel whose methods can be awaited. Used on one I/O thread.

If the channel closes before an answer arrives, the method raises the reason. pika itself would never call back.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
from pika import exceptions, spec
from pika.channel import Channel as PikaChannel

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, resolve

#: The largest prefetch that AMQP can express.
MAX_PREFETCH = 65535
#: The most consumers on one channel. Amazon MQ closes the connection at the eleventh.
MOST_CONSUMERS = 10
#: The arguments of a classic queue. A virtual host may have another default type.
CLASSIC = {"x-queue-type": "classic"}


class Envelope(msgspec.Struct, frozen=True):
    """One message, ready to be published."""

    exchange: str
    routing_key: str
    #: The properties, as `codec.encode` returns them.
    header: bytes
    body: bytes
    #: Names the message in errors. It is not published.
    id: str = ""


class Channel:
    """One AMQP channel."""

    def __init__(self, connection: AmqpConnection, raw: PikaChannel) -> None:
        self.connection = connection
        #: pika's channel, for `call` and for methods without an answer.
        self.raw = raw
        #: Why it closed; None while it is open.
        self.reason: Exception | None = None
        self._answers: set[asyncio.Future[Any]] = set()
        self._watchers: list[Callable[[Exception], None]] = []
        raw.add_on_close_callback(self._on_close)

    @classmethod
    async def open(cls, connection: AmqpConnection) -> Channel:
        """Open a channel on `connection`."""
        if connection.reason is not None:  # pika's error would not name the cause
            raise exceptions.ConnectionWrongStateError(errors.text_of(connection.reason))
        opened: asyncio.Future[PikaChannel] = asyncio.get_running_loop().create_future()
        raw = connection.channel(on_open_callback=lambda raw: resolve(opened, raw))
        channel = cls(connection, raw)
        channel._answers.add(opened)
        await opened
        channel._answers.discard(opened)
        return channel

    @property
    def is_open(self) -> bool:
        """Whether methods may still be called."""
        return self.reason is None and bool(self.raw.is_open)

    def check(self) -> None:
        """Raise the reason if the channel is closed. The server has then requeued its deliveries."""
        if not self.is_open:
            raise self.reason or exceptions.ChannelWrongStateError("The channel is closed.")

    def watch(self, on_close: Callable[[Exception], None]) -> None:
        """Call `on_close` with the reason when the channel ends, unless `close` ended it."""
        self._watchers.append(on_close)

    async def call(self, method: Callable[..., Any], **arguments: Any) -> Any:
        """Call a method of `raw` that takes a callback, and return the server's answer.

        This also confirms the methods that were sent just before without a callback, or raises the first one's error.
        """
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._answers.add(answer)
        try:
            method(**arguments, callback=lambda frame: resolve(answer, frame.method))
            return await answer
        finally:
            self._answers.discard(answer)

    async def cancel(self, consumers: Sequence[str]) -> None:
        """Cancel consumers together. Otherwise a requeued message passes through each, and each return is counted."""
        # The server has already cancelled the others and would not answer.
        known = [tag for tag in consumers if tag in self.raw.consumer_tags]
        for tag in known[:-1]:
            self.raw.basic_cancel(tag)
            self.connection.forget_consumer(self.raw.channel_number, tag)
        for tag in known[-1:]:
            await self.call(self.raw.basic_cancel, consumer_tag=tag)

    async def inspect(self, queue: str) -> Any | None:
        """Return the server's counts for `queue`. If it does not exist, return None; the channel is then closed."""
        try:
            return await self.call(self.raw.queue_declare, queue=queue, passive=True)
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code == errors.NOT_FOUND:
                return None
            raise

    async def count(self, queue: str) -> int:
        """Return the server's count of messages in `queue`, which may lag. Raises AMQPError if it does not exist."""
        declared = await self.call(self.raw.queue_declare, queue=queue, passive=True)
        return int(declared.message_count)

    async def get(self, queue: str) -> tuple[Any, Any, bytes] | None:
        """Return the next message (method, properties, body) unacknowledged, or None if the queue is empty."""
        answer: asyncio.Future[tuple[Any, Any, bytes] | None] = asyncio.get_running_loop().create_future()
        self._answers.add(answer)

        def on_empty(_: Any) -> None:
            resolve(answer, None)

        def on_message(_: Any, method: Any, properties: Any, body: bytes) -> None:
            resolve(answer, (method, properties, body))

        self.raw.add_callback(on_empty, [spec.Basic.GetEmpty])
        try:
            self.raw.basic_get(queue, callback=on_message)
            return await answer
        finally:
            self._answers.discard(answer)
            self.raw.connection.callbacks.remove(str(self.raw.channel_number), spec.Basic.GetEmpty, on_empty)

    async def round_trip(self) -> None:
        """Wait for the deliveries that the server's channel has ready. Set the prefetch again before you consume."""
        await self.call(self.raw.basic_qos, prefetch_count=MAX_PREFETCH)

    def frames(self, envelopes: Sequence[Envelope], *, is_mandatory: bool = True) -> bytes:
        """Return the frames that publish these messages, for one write. pika would write three times per message."""
        number, frame_bytes = self.raw.channel_number, self.connection.params.frame_max
        frames: list[bytes] = []
        for envelope in envelopes:
            frames.append(codec.publish_frame(number, envelope.exchange, envelope.routing_key, is_mandatory))
            frames += codec.content_frames(number, envelope.header, envelope.body, frame_bytes)
        return b"".join(frames)

    def acknowledge(self, span: int, tags: Sequence[int]) -> None:
        """Acknowledge all deliveries up to the tag `span` (0 for none) and each of `tags`, in one write."""
        number = self.raw.channel_number
        frames = [codec.ack_frame(number, span, is_multiple=True)] if span else []
        frames += [codec.ack_frame(number, tag) for tag in tags]
        self.connection.write(b"".join(frames))

    def requeue(self, tags: Sequence[int]) -> None:
        """Requeue deliveries in one write."""
        number = self.raw.channel_number
        self.connection.write(b"".join(codec.requeue_frame(number, tag) for tag in tags))

    async def close(self) -> None:
        """Close the channel and wait until the server has processed all its commands."""
        self._watchers.clear()
        if not self.is_open:
            return
        closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._watchers.append(lambda _: resolve(closed, None))
        self.raw.close()
        await closed

    def discard(self) -> None:
        """Close the channel without waiting. Use this only if the server has answered all its commands."""
        self._watchers.clear()
        if self.is_open:
            self.raw.close()

    def _on_close(self, _: Any, reason: Exception) -> None:
        self.reason = reason
        if (limit := errors.size_limit_of(reason)) is not None:
            self.connection.size_limit = limit
        self.connection.confirms.pop(self.raw.channel_number, None)
        for answer in tuple(self._answers):
            if not answer.done():
                answer.set_exception(reason)
        for watcher in tuple(self._watchers):
            watcher(reason)


async def reach_queue(channel: Channel, queue: str) -> None:
    """Wait until the queue has the channel's acknowledgements. It defers them, so a close could overtake them."""
    for _ in range(2):
        await channel.inspect(queue)


async def request(connection: AmqpConnection, method: str, **arguments: Any) -> Any:
    """Call a method of pika's channel on a temporary channel, and return the server's answer.

    Raises:
        ChannelClosedByBroker: the server refused the request. No other channel is affected.
    """
    channel = await Channel.open(connection)
    answer = await channel.call(getattr(channel.raw, method), **arguments)
    channel.discard()
    return answer
