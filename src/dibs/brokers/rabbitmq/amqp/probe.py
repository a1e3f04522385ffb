"""Requests about one queue that do not hang when the queue is unavailable.

If a queue's node is down, RabbitMQ leaves a declare unanswered for over a minute. A queue counts as unavailable only
if it stays silent while the server answers other requests, so a slow network is not mistaken for a bad queue.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, request
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.errors import BrokerError, BrokerUnavailable

#: Seconds that a queue may take to answer, beyond the time that the server itself takes.
TIMEOUT = 2.0
#: Seconds before a silent queue is asked again. Each unanswered request occupies a channel.
_REST = 30.0
#: The most queues that are asked at the same time.
_AT_ONCE = 16
#: RabbitMQ counts no messages and no consumers if a quorum queue does not answer it within this many seconds.
_SERVER_TIMEOUT = 0.25
#: Seconds after which a slow count of 0 is trusted, well within `TIMEOUT`. On a slow network, every count is slow.
_RECOUNT_FOR = 1.0


class Probe:
    """Asks queues and remembers the silent ones. Used on one I/O thread."""

    def __init__(self, timeout: float = TIMEOUT) -> None:
        self._timeout = timeout
        #: The unanswered request of each silent queue, and the time from which the queue may be asked again.
        self._silent: dict[str, tuple[asyncio.Task[Any], float]] = {}

    async def depth(self, connection: AmqpConnection, name: str) -> tuple[int, int] | None:
        """Return a queue's numbers of ready messages and of consumers, or None if it does not exist.

        Raises:
            BrokerUnavailable: the queue is down, silent, or exclusive to another connection.
            AMQPError: the server refused the request, or the connection was lost.
        """
        pending = await self._send(connection, name, passive=True)
        try:
            declared = await self._wait(connection, name, pending, self._timeout)
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code == errors.NOT_FOUND:
                return None
            raise
        return declared.message_count, declared.consumer_count

    async def declare(self, connection: AmqpConnection, name: str, arguments: dict[str, Any]) -> None:
        """Declare a durable queue. Raises as `depth` does."""
        pending = await self._send(connection, name, durable=True, arguments=arguments)
        await asyncio.wait([pending], timeout=self._timeout / 4)
        if not pending.done():
            # Creating a queue can be slow on a healthy server. Counting its messages is not.
            try:
                await self.depth(connection, name)
            except BrokerUnavailable:
                if not pending.done():
                    raise
        await self._wait(connection, name, pending, 5 * self._timeout)

    async def _send(self, connection: AmqpConnection, name: str, **options: Any) -> asyncio.Task[Any]:
        if name in self._silent:
            pending, until = self._silent[name]
            if not pending.done() and time.monotonic() < until:
                raise _silence(name)
            del self._silent[name]
        pending = asyncio.create_task(_declare(await Channel.open(connection), name, options))
        pending.add_done_callback(lambda done: done.cancelled() or done.exception())  # asyncio logs unread errors
        return pending

    async def _wait(self, connection: AmqpConnection, name: str, pending: asyncio.Task[Any], timeout: float) -> Any:
        await asyncio.wait([pending], timeout=timeout * 3 / 4)
        if not pending.done():
            await (await Channel.open(connection)).close()  # no fewer round trips than the request takes
            await asyncio.wait([pending], timeout=timeout / 4)  # after a stall of the server, a queue answers last
        if not pending.done():
            self._silent[name] = pending, time.monotonic() + _REST
            raise _silence(name)
        return pending.result()


async def exists(connection: AmqpConnection, name: str) -> bool:
    """Tell whether a queue exists and this user may see it. Another connection's exclusive queue counts."""
    try:
        await request(connection, "queue_declare", queue=name, passive=True)
    except exceptions.ChannelClosedByBroker as error:
        if error.reply_code not in {errors.NOT_FOUND, errors.ACCESS_REFUSED, errors.LOCKED}:
            raise
        return errors.code_of(error) == errors.LOCKED
    return True


async def ask_each[T](queues: Iterable[str], ask: Callable[[str], Awaitable[T]]) -> dict[str, T | Exception]:
    """Run `ask` for several queues concurrently. Return each queue's result, or the error that it raised."""
    room = asyncio.Semaphore(_AT_ONCE)

    async def ask_one(queue: str) -> tuple[str, T | Exception]:
        async with room:
            try:
                return queue, await ask(queue)
            except (exceptions.ChannelClosedByBroker, BrokerError) as error:
                return queue, error

    return dict(await asyncio.gather(*map(ask_one, queues)))


async def _declare(channel: Channel, name: str, options: dict[str, Any]) -> Any:
    try:
        declared = await _count(channel, name, options)
    except exceptions.ChannelClosedByBroker as error:
        if error.reply_code == errors.LOCKED:
            raise BrokerUnavailable(
                f"Queue {name!r} is exclusive to another connection. Close that connection, or use another name."
            ) from error
        if error.reply_code == errors.NOT_FOUND and "no queue" not in errors.words_of(error):
            raise BrokerUnavailable(f"Queue {name!r} is down: {error.reply_text}. Start its node.") from error
        raise
    channel.discard()
    return declared


async def _count(channel: Channel, name: str, options: dict[str, Any]) -> Any:
    """Declare a queue, and repeat a passive declare whose counts of 0 may come from the server's timeout."""
    deadline = time.monotonic() + (_RECOUNT_FOR if options.get("passive") else 0.0)
    while True:
        began = time.monotonic()
        declared = await channel.call(channel.raw.queue_declare, queue=name, **options)
        may_repeat = began + _SERVER_TIMEOUT <= time.monotonic() < deadline
        if declared.message_count or declared.consumer_count or not may_repeat:
            return declared


def _silence(name: str) -> BrokerUnavailable:
    return BrokerUnavailable(f"Queue {name!r} does not answer. Check that its node is running.")
