"""Keeps a running job's newest checkpoints in a classic queue of length one, so that they outlast its worker.

Any value in such a queue is a true position of its job. So a failure here only repeats work, and is logged once.
Reads use the consumer's connection, which no alarm blocks. Writes and deletions use the publisher's I/O thread.

A queue's arguments win over a policy, except that the lower of two limits applies. So a running job renews its queue
and its value, which outlasts `expires` and `message-ttl`, and the worker warns if either has vanished.
"""

import asyncio
import contextlib
import hashlib
import logging
import time
from collections.abc import AsyncGenerator, Callable, Mapping

import msgspec
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.background import wait_at_most
from dibs.brokers.rabbitmq.amqp.channel import CLASSIC, Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, resolve
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.amqp.publisher import Publisher, PublishState
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.errors import BrokerError, BrokerUnavailable
from dibs.model.backoff import Backoff
from dibs.model.checkpoints import read_saved
from dibs.model.message import Message

_log = logging.getLogger("dibs.rabbitmq")

#: The server deletes a queue that was not declared or read for a week. A publish does not count.
EXPIRY_MS = 7 * 86_400_000
#: Seconds between the renewals of a running job's queue.
RENEWAL_INTERVAL = 10.0
#: Seconds until the first one, which shows early whether the queue keeps a value.
_FIRST_RENEWAL = 1.0
#: What the worker observes, and the policy keys that cause it.
_EMPTIED = "has lost its value", "message-ttl, max-length or max-length-bytes"
_DELETED = "was deleted while its job ran", "expires"
#: Seconds for one request. A queue whose node is down can stay silent for over a minute.
_TIMEOUT = 15.0
#: The most temporary channels that are open at once on each connection.
_AT_ONCE = 8
#: The pause after a failed request.
_BACKOFF = Backoff(first=1.0, limit=60.0)
#: Seconds between checks whether a lost delivery is held again.
_LOST_INTERVAL = 0.5
#: How often a read or a deletion is tried if the connection is lost meanwhile.
_TRIES = 3
_FAILURES = (exceptions.AMQPError, BrokerError, TimeoutError)


def queue_of(message: Message, names: Names) -> str:
    """Return the queue of a job as it was published. A copy with newer checkpoints has another one."""
    saved = read_saved(message.headers)
    identity = msgspec.msgpack.encode((message.id, message.enqueued, message.task, saved.epoch, str(saved.count)))
    digest = hashlib.blake2b(identity, digest_size=16)
    digest.update(message.body)
    return names.checkpoint(digest.hexdigest())


class CheckpointQueue:
    """The queue of one delivery. Once `CheckpointQueues.serve` runs, only the publisher's I/O thread changes it."""

    def __init__(self, name: str, first_write: float, is_lost: Callable[[], bool], *, may_exist: bool) -> None:
        self.name = name
        #: In monotonic time, like `renewal_due`.
        self.first_write = first_write
        self.renewal_due = 0.0
        self.is_declared = False
        self.is_lost = is_lost
        self.may_exist = may_exist
        self.unwritten: str | None = None
        #: The last value that the server has confirmed.
        self.written: str | None = None
        self.is_settled = asyncio.Event()
        self.has_news = asyncio.Event()
        #: Set while the newest value is stored, and when none will be.
        self.is_caught_up = asyncio.Event()

    def put(self, header: str) -> None:
        """Replace the value that waits to be written."""
        self.unwritten = header
        if not self.is_settled.is_set():
            self.is_caught_up.clear()
        self.has_news.set()

    def stop(self) -> None:
        """Write nothing more."""
        self.is_settled.set()
        self.is_caught_up.set()
        self.has_news.set()


class CheckpointQueues:
    """Makes the requests of one consumer."""

    def __init__(self, names: Names) -> None:
        self._names = names
        self._reads, self._changes = asyncio.Semaphore(_AT_ONCE), asyncio.Semaphore(_AT_ONCE)
        self._opening = asyncio.Lock()
        self._publisher: Publisher[asyncio.Future[PublishState]] | None = None
        self._has_warned = False
        self._named_policies: set[str] = set()
        #: By queue, the values that `read` has found, until `serve` begins to renew them.
        self._found: dict[str, str] = {}

    def warn(self, reason: str) -> None:
        """Log the first failure."""
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                "Checkpoints of running jobs cannot be kept in the queues %s. If a worker is killed, its jobs repeat "
                "their whole run. Graceful stops and retries are not affected. error=%s",
                self._names.checkpoint("*"),
                reason,
            )

    async def read(self, link: AmqpLink, name: str) -> str | None:
        """Return a queue's value and leave it there. It is "" if the queue is empty or down, and None without one."""
        for _ in range(_TRIES):
            try:
                async with self._channel(link, self._reads) as channel:
                    found = await channel.get(name)
                if found is None:
                    self._name_policy(name, *_EMPTIED)
                    return ""
                self._found[name] = value = found[2].decode(errors="replace")
                return value
            except _FAILURES as error:
                if errors.is_missing_queue(error):
                    return None
                if not _is_outage(error):
                    self.warn(errors.text_of(error))
                    return None if errors.code_of(error) == errors.ACCESS_REFUSED else ""
        return ""

    async def serve(self, link: AmqpLink, queue: CheckpointQueue) -> None:
        """Write each newest value and renew the last one, until the delivery is settled."""
        found = self._found.pop(queue.name, None)
        queue.unwritten = queue.unwritten or found
        await wait_at_most(queue.is_settled, queue.first_write - time.monotonic())
        failures = 0
        while not queue.is_settled.is_set():
            queue.has_news.clear()
            if queue.unwritten is None:
                queue.is_caught_up.set()
            if queue.unwritten is None and queue.written is None:
                await queue.has_news.wait()
            elif queue.unwritten is None:
                await wait_at_most(queue.has_news, queue.renewal_due - time.monotonic())
                queue.unwritten = queue.unwritten or queue.written
            elif queue.is_lost() or link.trouble is not None:
                await wait_at_most(queue.is_settled, _LOST_INTERVAL)
            else:
                try:
                    await self._write(link, queue)
                    failures = 0
                except _FAILURES as error:
                    queue.is_declared = False
                    failures = 1 if _is_outage(error) else failures + 1
                    if not _is_outage(error):
                        self.warn(errors.text_of(error))
                    await wait_at_most(queue.is_settled, _BACKOFF.delay_after(failures))

    async def delete(self, link: AmqpLink, queue: CheckpointQueue) -> None:
        """Delete a queue after `serve` has ended. If that fails, the queue expires."""
        for _ in range(_TRIES if queue.may_exist else 0):
            try:
                async with self._channel(link, self._changes) as channel:
                    await channel.call(channel.raw.queue_delete, queue=queue.name)
                return
            except _FAILURES as error:
                if not _is_outage(error):
                    self.warn(errors.text_of(error))
                    return

    async def close(self) -> None:
        """Close the channel for writes. The connection outlives the consumer."""
        if self._publisher is not None:
            await self._publisher.channel.close()

    async def _write(self, link: AmqpLink, queue: CheckpointQueue) -> None:
        if queue.is_declared and time.monotonic() >= queue.renewal_due:
            await self._renew(link, queue)
        is_new = not queue.is_declared
        if is_new:
            await self._declare(link, queue)
        async with asyncio.timeout(_TIMEOUT):
            publisher = await self._open(await link.connected())
            if (header := queue.unwritten) is None or queue.is_settled.is_set() or queue.is_lost():
                return
            properties = codec.encode({"delivery_mode": 2, "message_id": queue.name})
            answer: asyncio.Future[PublishState] = asyncio.get_running_loop().create_future()
            publisher.publish([(Envelope(self._names.exchange, queue.name, properties, header.encode()), answer)])
            state = await answer
        if state == PublishState.STORED:
            queue.written, queue.unwritten = header, None if queue.unwritten is header else queue.unwritten
        elif state == PublishState.RETURNED and not is_new:
            self._on_deleted(queue)
        else:
            publisher.channel.check()
            raise BrokerUnavailable(f"Queue {queue.name!r} takes no message. Check that its node is running.")

    async def _renew(self, link: AmqpLink, queue: CheckpointQueue) -> None:
        """Reset the queue's expiry, and check that it still has its value."""
        queue.renewal_due = time.monotonic() + RENEWAL_INTERVAL
        try:
            async with self._channel(link, self._changes) as channel:
                if not await channel.count(queue.name) and queue.written is not None:
                    self._name_policy(queue.name, *_EMPTIED)
        except exceptions.ChannelClosedByBroker as error:
            if not errors.is_missing_queue(error):
                raise
            self._on_deleted(queue)

    def _on_deleted(self, queue: CheckpointQueue) -> None:
        queue.is_declared = False
        if not queue.is_lost():  # otherwise another worker may have finished the job
            self._name_policy(queue.name, *_DELETED)

    def _name_policy(self, name: str, observed: str, keys: str) -> None:
        if keys not in self._named_policies:
            self._named_policies.add(keys)
            _log.warning(
                "A queue of checkpoints %s, so a job can repeat its whole run if its worker is killed. "
                "If a policy sets %s for %s, exclude these queues from it. queue=%s",
                observed,
                keys,
                self._names.checkpoint("*"),
                name,
            )

    async def _declare(self, link: AmqpLink, queue: CheckpointQueue) -> None:
        """Declare a queue. Replace one of 0.4.0, whose arguments leave its values to the policies."""
        try:
            await self._declare_once(link, queue)
        except exceptions.ChannelClosedByBroker as error:
            if errors.argument_of(error) not in {"x-overflow", "x-dead-letter-exchange"}:
                raise
            await self._declare_once(link, queue, replaces=True)

    async def _declare_once(self, link: AmqpLink, queue: CheckpointQueue, *, replaces: bool = False) -> None:
        async with self._channel(link, self._changes) as channel:
            if queue.is_settled.is_set() or queue.is_lost():
                return
            existed, queue.may_exist, raw = queue.may_exist, True, channel.raw
            try:
                if replaces:
                    await channel.call(raw.queue_delete, queue=queue.name)
                await channel.call(
                    raw.queue_declare, queue=queue.name, durable=True, arguments=_arguments(queue.name)
                )
            except exceptions.ChannelClosedByBroker:
                queue.may_exist = existed
                raise
            await channel.call(
                raw.queue_bind, queue=queue.name, exchange=self._names.exchange, routing_key=queue.name
            )
            queue.is_declared, queue.renewal_due = True, time.monotonic() + _FIRST_RENEWAL

    async def _open(self, connection: AmqpConnection) -> Publisher[asyncio.Future[PublishState]]:
        """Return the channel for writes. A queue that is down must not hold up the channel of the jobs."""
        async with self._opening:
            if self._publisher is None or not self._publisher.channel.is_open:
                opened = await Publisher[asyncio.Future[PublishState]].open(connection, resolve, lambda: None)

                def refuse_pending(_: Exception) -> None:
                    for answer in opened.abandon():
                        resolve(answer, PublishState.REFUSED)

                opened.channel.watch(refuse_pending)
                opened.channel.check()
                self._publisher = opened
            return self._publisher

    @contextlib.asynccontextmanager
    async def _channel(self, link: AmqpLink, room: asyncio.Semaphore) -> AsyncGenerator[Channel]:
        """Open a temporary channel. Closing it requeues the value that it has read."""
        async with room:
            connection = await link.connected()
            async with asyncio.timeout(_TIMEOUT):
                channel = await Channel.open(connection)
                try:
                    yield channel
                    await channel.close()
                finally:
                    if channel.is_open:
                        channel.raw.close()


def _arguments(name: str) -> Mapping[str, object]:
    """Return the arguments of a queue, which overrule a policy's `overflow` and `dead-letter-exchange`.

    The server discards dead letters whose exchange does not exist. One with the queue's name needs no new permission.
    """
    replacing = {"x-max-length": 1, "x-overflow": "drop-head", "x-dead-letter-exchange": name}
    return CLASSIC | replacing | {"x-expires": EXPIRY_MS}


def _is_outage(error: Exception) -> bool:
    """Tell whether the whole connection was lost, which has a warning of its own."""
    is_of_queue = isinstance(error, exceptions.ChannelClosedByBroker | exceptions.NoFreeChannels)
    return isinstance(error, exceptions.AMQPError) and not is_of_queue
