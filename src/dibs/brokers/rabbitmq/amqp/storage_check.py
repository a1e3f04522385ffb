"""Finds out whether the server accepts a message, without storing one. Runs on an I/O thread.

The server does not announce its size limit or an alarm. It closes or blocks the channel of a publish instead, so
checks have their own channels.
"""

import contextlib

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection

#: A check sends up to twice the message's size, but at most this much more, so that few checks are needed.
_HEADROOM_BYTES = 1024 * 1024


async def try_publish(connection: AmqpConnection, exchange: str, size_bytes: int = 1) -> None:
    """Publish in a transaction that is rolled back. During an alarm, this waits for its end.

    Raises:
        ChannelClosedByBroker: the server refused the message.
        AMQPError: the connection was lost.
    """
    channel = await Channel.open(connection)
    await channel.call(channel.raw.tx_select)
    connection.write(
        channel.frames([Envelope(exchange, "", codec.encode({}), bytes(size_bytes))], is_mandatory=False)
    )
    await channel.call(channel.raw.tx_rollback)
    await channel.close()


async def try_size(connection: AmqpConnection, exchange: str, size_bytes: int) -> None:
    """Find out whether a body of this size fits. If not, `connection.size_limit` is set.

    Raises:
        AMQPError: the connection was lost.
    """
    async with connection.trying_size:
        if connection.knows_size(size_bytes):
            return
        size_bytes += min(size_bytes, _HEADROOM_BYTES)
        with contextlib.suppress(exceptions.ChannelClosedByBroker):  # the server checks the size first
            await try_publish(connection, exchange, size_bytes)
        connection.tried_bytes = size_bytes
