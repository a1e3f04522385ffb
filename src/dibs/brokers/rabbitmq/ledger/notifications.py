"""Sends outcomes and roll call answers to reply queues, without confirms or retries.

A process that misses an outcome finds it in the ledger. Runs on the producer's I/O thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import Connection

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


class Notifier:
    """Publishes on its own channel, so that its errors do not affect jobs."""

    def __init__(self, exchange: str) -> None:
        """`exchange` routes to the reply queues. Their owners declare it."""
        self._exchange = exchange
        self._connection: Connection | None = None
        self._channel: Channel | None = None
        self._waiting: deque[Notification] = deque(maxlen=_MOST)
        self._opening: asyncio.Task[None] | None = None
        self._is_refused = False

    def on_open(self, connection: Connection) -> None:
        """Use this connection from now on."""
        self._connection, self._channel, self._is_refused = connection, None, False

    def send(self, answers: Iterable[Notification]) -> None:
        """Send messages, or drop them if there is no connection or permission."""
        self._waiting.extend(answers)
        if not self._waiting or self._connection is None or self._is_refused:
            self._waiting.clear()
        elif self._channel is not None and self._channel.is_open:
            self._flush(self._channel)
        elif self._opening is None or self._opening.done():
            self._opening = asyncio.get_running_loop().create_task(self._open(self._connection))

    async def _open(self, connection: Connection) -> None:
        try:
            channel = await Channel.open(connection)
        except exceptions.AMQPError:
            self._waiting.clear()  # the connection is lost
            return
        channel.watch(self._on_channel_closed)
        self._channel = channel
        self._flush(channel)

    def _flush(self, channel: Channel) -> None:
        envelopes = []
        for answer in self._waiting:
            header = codec.encode({"app_id": "dibs", "correlation_id": answer.correlation_id})
            envelopes.append(Envelope(self._exchange, answer.queue, header, answer.body))
        self._waiting.clear()
        channel.connection.write(channel.frames(envelopes, is_mandatory=False))

    def _on_channel_closed(self, reason: Exception) -> None:
        self._channel = None
        if errors.code_of(reason) == errors.ACCESS_REFUSED:
            self._is_refused = True
            _log.warning(
                "Results reach waiting processes late or never. Allow this user to write to %s. error=%s",
                self._exchange,
                errors.text_of(reason),
            )
