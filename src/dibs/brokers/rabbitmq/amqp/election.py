"""Elects one leader among the workers: the single active consumer of a quorum queue.

A worker learns that it is the leader by receiving a message. The server chooses a successor only after it has closed
the leader's channel, so a former leader cannot publish on that channel, and the successor first receives the messages
that were held. Both guarantees fail if a consumer is cancelled, so a candidate only ever closes its socket.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Hashable
from typing import Any

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.channel import MAX_PREFETCH, Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.errors import BrokerUnavailable, DibsError
from dibs.model.url import Address

_log = logging.getLogger("dibs.rabbitmq")

#: Add these to a quorum queue's arguments. Without the second, RabbitMQ 4.3 waits a minute after a node has died.
SINGLE_CONSUMER = {"x-single-active-consumer": True, "x-consumer-disconnected-timeout": 1000}


class CandidateLink(AmqpLink):
    """A connection that is used only for one election and for the leader's work."""

    def __init__(
        self, address: Address, role: str, serve: Callable[[AmqpConnection], Coroutine[Any, Any, None]]
    ) -> None:
        """Run `serve` on each connection, on the I/O thread.

        `serve` is cancelled when its connection is lost. When it returns or raises, the candidate resigns by closing
        the socket, and reconnects.
        """
        #: The last error of `serve` that a lost connection did not cause.
        self.error: Exception | None = None
        #: The `trouble` that only followed from the last resignation.
        self._resignation: Exception | None = None
        #: Called with the error of a lost or failed connection, or None for a new one. See `DeliveryMailbox.report`.
        self.report_fault: Callable[[Hashable, DibsError | None], None] = lambda _step, _error: None
        self._role = role
        self._serve_connection = serve
        self._serving: asyncio.Task[None] | None = None
        super().__init__(address, role, on_open=self._start, on_lost=self._stop)

    @property
    def failure(self) -> Exception | None:
        """Why it may not be serving: the lack of a connection, or the error for which it closed the last one."""
        trouble = self.trouble
        return (self.error or trouble) if trouble is None or trouble is self._resignation else trouble

    def _start(self, connection: AmqpConnection) -> None:
        self.report_fault(self, None)
        self._serving = asyncio.create_task(self._serve_then_resign(connection))

    async def _pause(self) -> None:
        # As an outage, because the worker still runs plain jobs, which a restart would interrupt.
        text = f"Its connection for the role {self._role!r} does not last: {errors.text_of(self.failure)}"
        self.report_fault(self, BrokerUnavailable(text))
        await super()._pause()

    def _stop(self, _: BaseException) -> None:
        if self._serving is not None and not self._serving.cancel():
            self._resignation = self.trouble

    async def _serve_then_resign(self, connection: AmqpConnection) -> None:
        try:
            await self._serve_connection(connection)
        except Exception as error:  # noqa: BLE001 -- whatever failed, another worker must take over
            if connection.is_open and not self._is_closing:
                self._report(error)
        finally:
            connection.abort()

    def _report(self, error: Exception) -> None:
        previous, self.error = self.error, error
        if repr(error) != repr(previous):
            is_expected = isinstance(error, exceptions.AMQPError | DibsError | TimeoutError)
            text = "This worker cannot coordinate with the others, and will try again. role=%s error=%s"
            _log.warning(text, self._role, errors.text_of(error), exc_info=None if is_expected else error)

    def _begin_close(self, timeout: float) -> None:
        self.report_fault(self, None)
        if self._connection is None:
            super()._begin_close(timeout)
        else:  # pika's `close` would cancel the consumers first
            self._is_closing = True
            self._connection.abort()


async def subscribe(
    channel: Channel,
    queue: str,
    on_message: Callable[[int, bytes, bytes], object],
    *,
    prefetch: int = MAX_PREFETCH,
    priority: int = 0,
) -> None:
    """Consume on a candidate's connection, and close its socket if the server ends the channel or the consumer.

    `on_message` gets the delivery tag, the encoded properties and the body. A consumer receives messages only
    while those of a higher `priority` are full.
    """
    await channel.call(channel.raw.basic_qos, prefetch_count=prefetch)
    channel.raw.add_on_cancel_callback(lambda _: channel.connection.abort())
    await channel.call(
        channel.raw.basic_consume,
        queue=queue,
        arguments={"x-priority": priority} if priority else None,
        on_message_callback=lambda _, method, header, body: on_message(method.delivery_tag, header.data, body),
    )
    channel.check()
    channel.watch(lambda reason: _resign(channel.connection, queue, reason))


def _resign(connection: AmqpConnection, queue: str, reason: Exception) -> None:
    if connection.is_open:
        _log.warning("The server closed a channel. queue=%s error=%s", queue, errors.text_of(reason))
        connection.abort()
