"""The roll call: whoever wants to know how the workers are asks all of them, and each answers with what it last said.

Nobody asks: it costs nothing. This is the answering side, on the consumer's connection.

AMQP can't tell how many hear a question. So that who asks knows when all have answered, each worker also consumes
from one queue that all share and that nothing is sent to: the server tells how many do. A worker is counted before it
can hear, so never fewer are counted than will answer.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import Any

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec as fields
from dibs.brokers.rabbitmq.amqp import errors as faults
from dibs.brokers.rabbitmq.amqp.channel import CLASSIC, Channel, request
from dibs.brokers.rabbitmq.amqp.connection import Connection, Encoded, resolve
from dibs.brokers.rabbitmq.ledger.notifications import Answer
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.ledger.snapshot import Snapshot

#: Seconds before a worker tries again to be counted, where the queue for it is on a node that is down.
_PAUSE = 0.5
#: Seconds that a worker waits to be counted. If the queue's node is dead, the server may take a minute to say so.
_COUNT_TIMEOUT = 3.0


class Roll:
    """One worker's place in it."""

    def __init__(self, streams: Streams, notify: Callable[[Answer], None]) -> None:
        self._streams = streams
        self._names = streams.names
        self._notify = notify
        #: What this worker last said of itself.
        self._snapshot: Snapshot | None = None
        self._connection: Connection | None = None
        #: Has it counted for as long as the connection lasts.
        self._counting: asyncio.Task[None] | None = None

    def show(self, snapshot: Snapshot) -> None:
        """Answer with this snapshot from now on. Thread-safe."""
        self._snapshot = snapshot

    async def join(self, connection: Connection) -> None:
        """Answer by this connection from now on. Where that can't be, it says so, once."""
        if connection is self._connection:
            return
        self._connection = connection
        queue = f"{self._names.roll}.{os.urandom(6).hex()}"
        try:
            channel = await Channel.open(connection)
            raw = channel.raw
            if self._streams.may_declare:
                await channel.call(
                    raw.exchange_declare, exchange=self._names.roll, exchange_type="fanout", durable=True
                )
            await channel.call(raw.queue_declare, queue=queue, exclusive=True, arguments=CLASSIC)
            await channel.call(raw.basic_consume, queue=queue, on_message_callback=self._on_call, auto_ack=True)
            await self._be_counted(connection)
            await channel.call(raw.queue_bind, queue=queue, exchange=self._names.roll, routing_key="")
            if self._streams.may_declare:
                await self._make_way_back(connection)
        except exceptions.AMQPError as error:
            if connection.is_open:
                self._streams.tell("This worker can't be asked how it is", faults.text_of(error))

    async def _be_counted(self, connection: Connection) -> None:
        """Be counted from now on, if that can be.

        Raises:
            AMQPError: it is not allowed, or the connection was lost.
        """
        loop = asyncio.get_running_loop()
        tried: asyncio.Future[None] = loop.create_future()
        self._counting = loop.create_task(self._stay_counted(connection, tried))
        with contextlib.suppress(TimeoutError):  # it keeps trying, and the worker answers meanwhile
            await asyncio.wait_for(tried, _COUNT_TIMEOUT)

    async def _stay_counted(self, connection: Connection, tried: asyncio.Future[None]) -> None:
        """Hold a consumer of the queue that all share; another one when the server has ended that.

        The queue is a classic one, as who takes from a quorum queue whose log the server lost (3.10) loses the
        connection. So its node may be down: then nobody can count, and who asks waits until it is quiet.
        """
        while connection.is_open:
            ended: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
            try:
                await self._consume_nothing(connection, ended)
            except exceptions.AMQPError as error:
                if faults.code_of(error) != faults.NOT_FOUND:
                    self._give_up(connection, error, tried)
                    return
                ended.set_result(error)  # its node is down, or the last of the others has just left, and it with them
            resolve(tried, None)
            if await ended is not None:
                await asyncio.sleep(_PAUSE)

    def _give_up(self, connection: Connection, error: Exception, tried: asyncio.Future[None]) -> None:
        if not tried.done():
            tried.set_exception(error)
        elif connection.is_open:
            self._streams.tell("This worker is not counted among those that answer", faults.text_of(error))

    async def _consume_nothing(self, connection: Connection, ended: asyncio.Future[Exception | None]) -> None:
        channel = await Channel.open(connection)
        queue, declare = self._names.present, channel.raw.queue_declare
        channel.raw.add_on_cancel_callback(lambda _: resolve(ended, None))
        await channel.call(declare, queue=queue, durable=True, auto_delete=True, arguments=CLASSIC)
        await channel.call(channel.raw.basic_consume, queue=queue, on_message_callback=lambda *_: None, auto_ack=True)
        channel.watch(lambda reason: resolve(ended, reason))

    async def _make_way_back(self, connection: Connection) -> None:
        """Make the exchange that answers go by, so that who may make nothing can ask as well.

        Where that is not allowed, who asks and may make it does.
        """
        with contextlib.suppress(exceptions.ChannelClosedByBroker):
            await request(connection, "exchange_declare", exchange=self._names.reply, durable=True)

    def _on_call(self, _channel: Any, _method: Any, properties: Encoded, _body: bytes) -> None:
        asked = fields.decode(properties.data)
        queue = asked.get("reply_to", "")
        if not queue.startswith(f"{self._names.reply}."):
            return  # who has said nothing yet answers all the same, so that nobody waits for it
        self._notify(Answer(queue, msgspec.json.encode(self._snapshot), asked.get("correlation_id")))
