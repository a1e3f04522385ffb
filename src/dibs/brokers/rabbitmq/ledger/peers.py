"""Logs the deaths of other workers. Runs on the consumer's I/O thread, and no job depends on it.

A redelivery does not tell a death from a requeue. So workers greet each other through their ping queues as they
come and go. If the server counts fewer workers than expected, each checks the next queue in the order of the names.
Nothing is stored: a death is not logged if no other worker runs.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Literal

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.amqp.background import threadsafe_callback
from dibs.brokers.rabbitmq.amqp.channel import Channel, request
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.probe import exists
from dibs.brokers.rabbitmq.ledger.notifications import Notification
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.errors import DibsError

_log = logging.getLogger("dibs.rabbitmq")

#: The correlation id that tells a greeting from a ping.
GREETING = "greeting"
#: Seconds between two counts of the workers, and that a farewell may take on its own connection.
_PAUSE = 1.0


class _Greeting(msgspec.Struct, frozen=True):
    #: "here" is the answer to "new".
    kind: Literal["new", "here", "gone"]
    queue: str
    host: str
    pid: int


class Peers:
    """The other workers of a namespace. `exchange` is that of its jobs, which every worker may use."""

    def __init__(self, streams: Streams, exchange: str, notify: Callable[[Notification], None]) -> None:
        self._names = streams.names
        self._exchange = exchange
        self._notify = notify
        #: The host and the pid. None in a consumer that is not a worker, and in a worker that has left.
        self._identity: tuple[str, int] | None = None
        self._queue = ""
        self._others: dict[str, _Greeting] = {}
        self._wake: Callable[[], object] = bool

    def introduce(self, host: str, pid: int) -> None:
        """Take part as this worker. Thread-safe."""
        if self._identity is None:
            self._identity = host, pid
            self._wake()

    def leave(self) -> None:
        """Tell the others that this worker's end is not a death. Thread-safe."""
        if self._queue:
            self._send("gone", self._queue, self._names.roll)
        self._identity = None

    async def watch(self, connection: AmqpConnection, queue: str) -> None:
        """Greet the others from this ping queue, and watch them. A worker that is alone sets no timer."""
        news = asyncio.Event()
        self._wake()  # ends the watch on the last connection
        self._wake, self._others = threadsafe_callback(news.set), {}
        if self._identity is None:
            await news.wait()
        with contextlib.suppress(exceptions.AMQPError):  # the connection is lost, or the user may not bind
            self._queue = queue if connection.is_open else self._queue
            for key in (queue, self._names.roll):
                await request(connection, "queue_bind", queue=queue, exchange=self._exchange, routing_key=key)
            self._send("new", queue, self._names.roll)
            while connection.is_open:
                await news.wait()
                news.clear()
                await self._count(connection)

    def on_greeting(self, body: bytes) -> None:
        """Remember or forget a worker. A greeting that this version cannot read is ignored."""
        try:
            greeting = msgspec.json.decode(body, type=_Greeting)
        except msgspec.DecodeError, UnicodeDecodeError:
            return
        if greeting.kind == "gone":
            self._others.pop(greeting.queue, None)
        elif greeting.queue != self._queue:
            self._others[greeting.queue] = greeting
            self._wake()
            if greeting.kind == "new":
                self._send("here", self._queue, greeting.queue)

    async def _count(self, connection: AmqpConnection) -> None:
        """Count the workers while there are others. Checking their queues instead would fill the server's log."""
        channel, checked = None, None
        strangers = 0  # consumers that do not greet, such as those outside a worker
        while self._others and connection.is_open:
            with contextlib.suppress(exceptions.ChannelClosedByBroker):  # the shared queue's node is down
                if channel is None or not channel.is_open:
                    channel = await Channel.open(connection)
                present = await channel.call(channel.raw.queue_declare, queue=self._names.present, passive=True)
                seen = present.consumer_count, set(self._others)
                surplus = present.consumer_count - 1 - len(self._others)
                if surplus < strangers and seen != checked:
                    checked = seen
                    await self._check_next(connection)
                else:
                    strangers = max(surplus, 0)
            await asyncio.sleep(_PAUSE)
        if channel is not None:
            await channel.close()

    async def _check_next(self, connection: AmqpConnection) -> None:
        """Log the dead workers between this one and the next live one, so that each is logged once."""
        await asyncio.sleep(_PAUSE)  # the server deletes a queue after its consumers
        missing = []
        for queue in sorted(self._others, key=lambda name: (name < self._queue, name)):
            if await exists(connection, queue):
                break
            missing.append(queue)
        await asyncio.sleep(_PAUSE)
        for queue in missing:
            if connection.is_open and (dead := self._others.pop(queue, None)):
                text = "A worker died or lost its connection; its jobs were requeued. host=%s pid=%d"
                _log.warning(text, dead.host, dead.pid)
                self._send("gone", queue, self._names.roll)

    def _send(self, kind: Literal["new", "here", "gone"], queue: str, to: str) -> None:
        if identity := self._identity:
            body = msgspec.json.encode(_Greeting(kind, queue, *identity))
            with contextlib.suppress(DibsError):  # the broker is closed
                self._notify(Notification(to, body, GREETING, exchange=self._exchange))
