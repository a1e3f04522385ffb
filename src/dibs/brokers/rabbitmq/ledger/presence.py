"""Answers pings with the worker's latest snapshot. Runs on the consumer's I/O thread.

AMQP does not tell a caller how many workers received its request. So each worker also consumes a shared empty queue,
and the server counts the consumers. A worker is counted before it can receive requests.
"""

import asyncio
import contextlib
import itertools
import os
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.channel import CLASSIC, Channel, request
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, Encoded, resolve
from dibs.brokers.rabbitmq.ledger.fitting import fit_snapshot
from dibs.brokers.rabbitmq.ledger.notifications import Notification
from dibs.brokers.rabbitmq.ledger.peers import GREETING, Peers
from dibs.brokers.rabbitmq.ledger.streams import AFTER_REFUSAL, Streams
from dibs.ledger.snapshot import WorkerInfo

#: Seconds between attempts to consume the shared queue while its node is down.
_PAUSE = 0.5
#: Seconds that a worker waits to be counted. If the queue's node is dead, the server may take a minute to say so.
_COUNT_TIMEOUT = 3.0
#: The most requests for stacks that wait for the worker's thread.
_MOST_REQUESTS = 100


class Presence:
    """Makes one worker visible to pings."""

    def __init__(self, streams: Streams, exchange: str, notify: Callable[[Notification], None]) -> None:
        #: Called on the I/O thread when there is a request for `take_stack_requests`.
        self.on_stack_request: Callable[[], object] = bool
        self._stack_requests: deque[str] = deque(maxlen=_MOST_REQUESTS)
        self._streams = streams
        self._names = streams.names
        self._notify = notify
        self.peers = Peers(streams, exchange, notify)
        #: See `WorkerInfo.errors`. Any thread may change it.
        self.errors: dict[str, str] = {}
        #: See `Ledger.declared_tags`. Any thread may replace it.
        self.tags: list[tuple[str, str]] = []
        self._snapshot: WorkerInfo | None = None
        self._connection: AmqpConnection | None = None
        self._background = BackgroundTasks()
        #: Keeps the worker counted while the connection lasts.
        self._counting: asyncio.Task[None] | None = None

    def show(self, snapshot: WorkerInfo) -> None:
        """Answer with this snapshot from now on. Thread-safe."""
        self._snapshot = snapshot
        self.peers.introduce(snapshot.host, snapshot.pid)

    def take_stack_requests(self) -> list[str]:
        """See `Consumer.take_stack_requests`. A request is a ping whose body is a job's id."""
        requests = self._stack_requests
        return [requests.popleft() for _ in range(len(requests))] if requests else []

    async def join(self, connection: AmqpConnection) -> None:
        """Answer pings on this connection. A failure is logged once, and a refusal is tried again."""
        if connection is self._connection:
            return
        self._connection, self._counting = connection, None
        queue = f"{self._names.roll}.{os.urandom(6).hex()}"
        if await self._is_refused(connection, queue):
            self._background.begin(self._join_later(connection, queue))

    async def _join_later(self, connection: AmqpConnection, queue: str) -> None:
        for tries in itertools.count(1):
            await asyncio.sleep(AFTER_REFUSAL.delay_after(tries))
            if not (connection.is_open and await self._is_refused(connection, queue)):
                return

    async def _is_refused(self, connection: AmqpConnection, queue: str) -> bool:
        """Try to receive pings in this queue, and tell whether a permission was missing."""
        channel = None
        try:
            channel = await Channel.open(connection)
            raw = channel.raw
            if self._streams.may_declare:
                await channel.call(
                    raw.exchange_declare, exchange=self._names.roll, exchange_type="fanout", durable=True
                )
            await channel.call(raw.queue_declare, queue=queue, exclusive=True, arguments=CLASSIC)
            await channel.call(raw.basic_consume, queue=queue, on_message_callback=self._on_call, auto_ack=True)
            if self._counting is None or self._counting.done():
                await self._be_counted(connection)
            await channel.call(raw.queue_bind, queue=queue, exchange=self._names.roll, routing_key="")
            if self._streams.may_declare:
                await self._make_way_back(connection)
            self._background.begin(self.peers.watch(connection, queue))
        except exceptions.AMQPError as error:
            if connection.is_open:
                self._streams.tell("This worker cannot report its status", errors.text_of(error))
                if channel is not None and channel.is_open:
                    with contextlib.suppress(exceptions.AMQPError):
                        await channel.close()
            return errors.code_of(error) == errors.ACCESS_REFUSED
        return False

    async def _be_counted(self, connection: AmqpConnection) -> None:
        """Start consuming the shared queue. Raises AMQPError if that is refused or the connection is lost."""
        loop = asyncio.get_running_loop()
        tried: asyncio.Future[None] = loop.create_future()
        self._counting = loop.create_task(self._stay_counted(connection, tried))
        with contextlib.suppress(TimeoutError):  # it keeps trying, and the worker answers meanwhile
            await asyncio.wait_for(tried, _COUNT_TIMEOUT)

    async def _stay_counted(self, connection: AmqpConnection, tried: asyncio.Future[None]) -> None:
        """Keep a consumer on the shared queue.

        The queue is classic: on 3.10, consuming a quorum queue that lost its log closes the connection. While the
        queue's node is down, callers cannot count and wait until no more answers arrive.
        """
        while connection.is_open:
            ended: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
            try:
                await self._consume_nothing(connection, ended)
            except exceptions.AMQPError as error:
                if errors.code_of(error) != errors.NOT_FOUND:
                    self._give_up(connection, error, tried)
                    return
                ended.set_result(error)  # its node is down, or it was just auto-deleted
            resolve(tried, None)
            if await ended is not None:
                await asyncio.sleep(_PAUSE)

    def _give_up(self, connection: AmqpConnection, error: Exception, tried: asyncio.Future[None]) -> None:
        if not tried.done():
            tried.set_exception(error)
        elif connection.is_open:
            self._streams.tell("This worker may be missing from lists of workers", errors.text_of(error))

    async def _consume_nothing(self, connection: AmqpConnection, ended: asyncio.Future[Exception | None]) -> None:
        channel = await Channel.open(connection)
        queue, declare = self._names.present, channel.raw.queue_declare
        channel.raw.add_on_cancel_callback(lambda _: resolve(ended, None))
        await channel.call(declare, queue=queue, durable=True, auto_delete=True, arguments=CLASSIC)
        await channel.call(channel.raw.basic_consume, queue=queue, on_message_callback=lambda *_: None, auto_ack=True)
        channel.watch(lambda reason: resolve(ended, reason))

    async def _make_way_back(self, connection: AmqpConnection) -> None:
        """Declare the reply exchange if permitted, for callers that may not declare it."""
        with contextlib.suppress(exceptions.ChannelClosedByBroker):
            await request(connection, "exchange_declare", exchange=self._names.reply, durable=True)

    def _on_call(self, _channel: Any, _method: Any, properties: Encoded, body: bytes) -> None:
        asked = codec.decode(properties.data)
        if asked.get("correlation_id") == GREETING:
            self.peers.on_greeting(body)
            return
        if body:
            self._stack_requests.append(body.decode("utf-8", "replace"))
            self.on_stack_request()
        if (queue := self._names.reply_queue(asked.get("reply_to"))) is None:
            return
        snapshot = self._snapshot
        if snapshot is not None:
            snapshot = msgspec.structs.replace(snapshot, errors=snapshot.errors | self.errors, _tags=self.tags)
        self._notify(Notification(queue, msgspec.json.encode(snapshot), asked.get("correlation_id"), fit_snapshot))
