"""Sends outcomes and ping answers to reply queues, without confirms or retries.

A process that misses an outcome finds it in the ledger. Runs on the producer's I/O thread.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.storage_check import try_size
from dibs.brokers.rabbitmq.ledger.fitting import fit_entries

_log = logging.getLogger("dibs.rabbitmq")

#: How many messages are buffered while the channel opens.
_MOST = 1000


class Notification(NamedTuple):
    """A message to one process."""

    #: Its reply queue.
    queue: str
    body: bytes
    #: The id of the request that it answers.
    correlation_id: str | None = None
    #: Returns the bodies that replace one above the server's size limit.
    fit: Callable[[bytes, int], list[bytes]] = fit_entries
    #: None for the exchange of the reply queues.
    exchange: str | None = None


class Notifier:
    """Publishes on its own channel, so that its errors do not affect jobs."""

    def __init__(self, exchange: str) -> None:
        """`exchange` routes to the reply queues. Their consumers declare it."""
        self._exchange = exchange
        self._connection: AmqpConnection | None = None
        self._channel: Channel | None = None
        self._waiting: deque[Notification] = deque(maxlen=_MOST)
        self._opening: asyncio.Task[None] | None = None
        self._is_refused = False
        self._background = BackgroundTasks()

    def on_open(self, connection: AmqpConnection) -> None:
        """Use this connection from now on."""
        self._connection, self._channel, self._is_refused = connection, None, False
        self.send([])

    def send(self, answers: Iterable[Notification]) -> None:
        """Send messages, or drop them if the connection is lost or a permission is missing."""
        self._waiting.extend(answers)
        if self._connection is None:
            return  # they wait for the first connection
        if not self._waiting or self._is_refused:
            self._waiting.clear()
        elif self._channel is not None and self._channel.is_open:
            self._flush(self._channel)
        elif self._opening is None or self._opening.done():
            self._opening = asyncio.get_running_loop().create_task(self._open(self._connection))

    async def _open(self, connection: AmqpConnection) -> None:
        try:
            channel = await Channel.open(connection)
        except exceptions.AMQPError:
            self._waiting.clear()  # the connection is lost
            return
        channel.watch(self._on_channel_closed)
        self._channel = channel
        self._flush(channel)

    def _flush(self, channel: Channel) -> None:
        connection, envelopes = channel.connection, list[Envelope]()
        for answer in self._waiting:
            if not connection.knows_size(len(answer.body)):  # a refusal would also drop the messages behind it
                self._background.begin(self._send_large(connection, answer))
                continue
            limit = connection.size_limit
            bodies = [answer.body] if limit is None or len(answer.body) <= limit else answer.fit(answer.body, limit)
            header = codec.encode({"app_id": "dibs", "correlation_id": answer.correlation_id})
            envelopes += [Envelope(answer.exchange or self._exchange, answer.queue, header, body) for body in bodies]
        self._waiting.clear()
        connection.write(channel.frames(envelopes, is_mandatory=False))

    async def _send_large(self, connection: AmqpConnection, answer: Notification) -> None:
        with contextlib.suppress(exceptions.AMQPError):  # the connection is lost
            await try_size(connection, self._exchange, len(answer.body))
            self.send([answer])

    def _on_channel_closed(self, reason: Exception) -> None:
        self._channel = None
        if errors.code_of(reason) == errors.ACCESS_REFUSED:
            self._is_refused = True
            _log.warning(
                "Results reach waiting processes late or never. Allow this user to write to %s. error=%s",
                self._exchange,
                errors.text_of(reason),
            )
