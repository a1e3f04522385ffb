"""The exclusive queue in which a process receives the leader's orders or answers. It disappears with its connection.

A message is split into parts, because an order with a job of the maximum size would exceed the server's limit.
"""

from collections.abc import Callable
from typing import Any

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.channel import CLASSIC, Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.gate.protocol import Answer, Signal, WorkOrder, decode
from dibs.brokers.rabbitmq.queues.gate_stamp import new_token
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.errors import AccessRefused, BrokerError
from dibs.model.message import new_id

_PART_BYTES = 64 * 1024


def to_inbox(signal: WorkOrder | Answer, inbox: str, names: Names) -> list[Envelope]:
    """Address the parts of a message to an inbox."""
    body = msgspec.msgpack.encode(signal)
    starts = range(0, len(body), _PART_BYTES)
    header = codec.encode({"message_id": new_id(), "headers": {"dibs-parts": len(starts)}})
    return [Envelope(names.gate, inbox, header, body[start : start + _PART_BYTES]) for start in starts]


async def open_inbox(connection: AmqpConnection, names: Names, on_signal: Callable[[Signal], None]) -> str:
    """Declare and consume a new inbox, and return its name. If the inbox is lost, the connection is closed."""
    name = f"{names.gate}.inbox.{new_token()}"
    parts: list[bytes] = []
    current = b""

    def on_part(_channel: Any, _method: Any, properties: Any, body: bytes) -> None:
        nonlocal current
        if properties.data != current:  # an incomplete message counts as lost, which the next report shows
            current = properties.data
            parts.clear()
        parts.append(body)
        if len(parts) == codec.decode(current).get("headers", {}).get("dibs-parts"):
            signal = decode(b"".join(parts))
            parts.clear()
            if signal is not None:
                on_signal(signal)

    channel = await Channel.open(connection)
    raw = channel.raw
    try:
        await channel.call(raw.queue_declare, queue=name, exclusive=True, arguments=CLASSIC)
        await channel.call(raw.queue_bind, queue=name, exchange=names.gate, routing_key=name)
        raw.add_on_cancel_callback(lambda _: connection.abort())
        await channel.call(raw.basic_consume, queue=name, on_message_callback=on_part, auto_ack=True)
    except exceptions.ChannelClosedByBroker as error:
        if error.reply_code == errors.ACCESS_REFUSED:
            raise AccessRefused(
                f"Unique and limited jobs need permission to configure {names.gate}.inbox.*, and to read and write "
                f"{names.gate}*. Grant it to this user."
            ) from error
        if error.reply_code == errors.NOT_FOUND:
            raise BrokerError(
                f"Unique and limited jobs need the exchange {names.gate!r}. Run a worker once without declare=False."
            ) from error
        raise
    channel.watch(lambda _: connection.abort() if connection.is_open else None)
    return name
