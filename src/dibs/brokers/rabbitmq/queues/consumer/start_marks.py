"""The start marks of one consumer's deliveries. See `dibs.model.start_marks`.

The server cannot change a held message, so a mark is an empty queue that is named after the job's attempt. Each
delivery declares it with its own random `x-max-length`, and the server refuses a second value. So one request both
tests and stores the mark. It uses the consumer's connection, which no alarm blocks.

A mark has no message, so the only policy key that affects it is `expires`. Marks are renewed while their jobs run.
"""

import asyncio
import contextlib
import hashlib
import logging
import secrets
from collections.abc import AsyncGenerator, Mapping
from concurrent.futures import Future, wait
from functools import partial

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.channel import CLASSIC, Channel
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.queues.consumer.checkpoint_queues import EXPIRY_MS, RENEWAL_INTERVAL
from dibs.brokers.rabbitmq.queues.consumer.held import HeldMessage
from dibs.brokers.rabbitmq.queues.consumer.receiver import Receiver
from dibs.errors import BrokerError, DibsError
from dibs.model.checkpoints import count_snoozes
from dibs.model.headers import STARTED
from dibs.model.message import Delivery, Message
from dibs.model.start_marks import MarkAnswer, has_start_mark, with_void_mark
from dibs.outcome import Dead, Outcome, Released

_log = logging.getLogger("dibs.rabbitmq")

_ARGUMENTS = CLASSIC | {"x-expires": EXPIRY_MS}
#: The most temporary channels that are open at once.
_AT_ONCE = 4
#: Seconds that closing waits for the deletions.
_CLOSE_TIMEOUT = 1.0


class HeldStartMarks:
    """Used on the worker's thread. Its requests run on the consumer's I/O thread."""

    def __init__(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._room = asyncio.Semaphore(_AT_ONCE)
        #: The queue of each unsettled delivery that has asked for a mark.
        self.asked: dict[HeldMessage, str] = {}
        #: The I/O threads change it.
        self._deleting: set[Future[None]] = set()
        self._renewing: Future[None] | None = None
        #: The arguments of the stored marks of unsettled deliveries. The I/O thread adds them.
        self._stored: dict[HeldMessage, Mapping[str, object]] = {}
        self._has_warned = False

    def mark(self, delivery: Delivery) -> Future[MarkAnswer]:
        hold, receiver = delivery.receipt, self._receiver
        self.asked[hold] = queue = receiver.topology.names.checkpoint(_digest(delivery.message))
        answer = receiver.link.spawn(self._declare(hold, queue))
        answer.add_done_callback(lambda _: receiver.mailbox.wake())
        if self._renewing is None:
            self._renewing = receiver.link.spawn(self._keep_renewing())
        return answer

    def settle(self, hold: HeldMessage, message: Message, outcome: Outcome) -> Message:
        """Plan the deletion of a delivery's mark, and return the message to settle."""
        queue = self.asked.pop(hold, None)
        self._stored.pop(hold, None)
        if queue and has_start_mark(message) and not isinstance(outcome, Released):
            hold.on_acknowledged = partial(self._begin_deleting, queue)
        if isinstance(outcome, Dead) and STARTED in message.headers:  # a replay needs a queue of another name
            return with_void_mark(message)
        return message

    def close(self) -> None:
        """Wait briefly for the deletions. The other queues expire."""
        if self._renewing is not None:
            self._renewing.cancel()
        wait(self._deleting.copy(), _CLOSE_TIMEOUT)

    # The methods below run on an I/O thread.

    async def _declare(self, hold: HeldMessage, queue: str) -> MarkAnswer:
        """Try once. After an outage, another worker may have run the job and deleted its mark."""
        arguments = _ARGUMENTS | {"x-max-length": secrets.randbits(31)}
        try:
            async with self._channel(await self._receiver.link.connected()) as channel:
                if hold not in self.asked or self._receiver.mailbox.is_lost(hold):
                    return "lost"
                await channel.call(channel.raw.queue_declare, queue=queue, durable=True, arguments=arguments)
        except exceptions.ChannelClosedByBroker as error:
            if errors.argument_of(error) == "x-max-length":
                return "found"
            pattern = self._receiver.topology.names.checkpoint("*")
            raise BrokerError(f"The worker must be able to declare {pattern}: {errors.text_of(error)}") from error
        except exceptions.AMQPError:
            return "lost"
        self._stored[hold] = arguments
        return "stored"

    async def _keep_renewing(self) -> None:
        while True:
            await asyncio.sleep(RENEWAL_INTERVAL)
            for hold, arguments in self._stored.copy().items():
                if (queue := self.asked.get(hold)) is None:  # it was settled while its mark was declared
                    self._stored.pop(hold, None)
                    continue
                with contextlib.suppress(exceptions.AMQPError, BrokerError):  # the next round tries again
                    await self._renew(hold, queue, arguments)

    async def _renew(self, hold: HeldMessage, queue: str, arguments: Mapping[str, object]) -> None:
        """Reset a mark's expiry. If the mark has vanished, store it again and warn."""
        connection = await self._receiver.link.connected()
        async with self._channel(connection) as channel:
            if await channel.inspect(queue) is not None:
                return
        async with self._channel(connection) as channel:
            if hold not in self.asked or self._receiver.mailbox.is_lost(hold):
                return
            await channel.call(channel.raw.queue_declare, queue=queue, durable=True, arguments=arguments)
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                'A start mark was deleted while its job ran, so a job with on_crash="bury" can run again if its '
                "worker is killed. If a policy sets expires for %s, exclude these queues from it. queue=%s",
                self._receiver.topology.names.checkpoint("*"),
                queue,
            )

    def _begin_deleting(self, queue: str) -> None:
        with contextlib.suppress(DibsError):  # the consumer was closed first
            deleting = self._receiver.link.spawn(self._delete(queue))
            self._deleting.add(deleting)
            deleting.add_done_callback(self._deleting.discard)

    async def _delete(self, queue: str) -> None:
        """Try once. A lost connection may have lost the acknowledgement too, and then the mark is still needed."""
        with contextlib.suppress(exceptions.AMQPError, BrokerError):  # the queue expires
            async with self._channel(await self._receiver.link.connected()) as channel:
                await channel.call(channel.raw.queue_delete, queue=queue)

    @contextlib.asynccontextmanager
    async def _channel(self, connection: AmqpConnection) -> AsyncGenerator[Channel]:
        async with self._room:
            channel = await Channel.open(connection)
            try:
                yield channel
            finally:
                if channel.is_open:
                    channel.raw.close()


def _digest(message: Message) -> str:
    """Return a text that the copies of a message share, and that changes with each retry, snooze and replay."""
    headers = message.headers
    attempt = message.attempt, count_snoozes(headers), headers.get(STARTED)
    identity = repr((message.id, message.enqueued, message.task, attempt)).encode()
    return hashlib.blake2b(identity + message.body, digest_size=16).hexdigest()
