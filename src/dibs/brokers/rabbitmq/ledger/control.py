"""The control stream: cancel, pause and resume requests, written with a confirm and read by every consumer.

The last entry for a queue or task wins. A cancel never expires, because a delayed job may arrive over a year later.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, Encoded
from dibs.brokers.rabbitmq.amqp.publisher import PublishState, publish_confirmed
from dibs.brokers.rabbitmq.amqp.shared_request import SharedRequest
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import (
    Cancel,
    Dropped,
    Entry,
    InUse,
    LimitSet,
    QueuePause,
    RateSet,
    Reconciled,
    Replayed,
    TaskPause,
)
from dibs.brokers.rabbitmq.ledger.fitting import fit_entries
from dibs.brokers.rabbitmq.ledger.reader import Batch, Start, StreamReader, end_of, offset_at
from dibs.brokers.rabbitmq.ledger.streams import CRASHES, Streams
from dibs.errors import BrokerError, LedgerUnavailable
from dibs.model.backoff import Backoff
from dibs.model.keys import RateOverride
from dibs.model.message import Message, is_its_own, now_ms
from dibs.model.pauses import PausedTask

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds that are read besides, so that no age is too young by a rounding, or by two clocks.
_SLACK = 60
#: Seconds without progress after which reading the existing requests times out.
_CATCH_UP_TIMEOUT = 10.0
#: The most entries that may be in transit to the live reader.
_WINDOW = 100
#: Seconds between checks of a stream that is starting.
_POLL_INTERVAL = 0.1
#: The pause before the stream is read again; the second applies if an attempt closes the connection.
_BACKOFF = Backoff(first=2.0, limit=60.0, jitter=False)
_COSTLY_BACKOFF = Backoff(first=2.0, limit=600.0, jitter=False)
#: Seconds within which workers have received a new entry.
_DELIVERED_WITHIN = 0.1

#: The consequence of an unreadable stream, for the log.
_UNHEEDED = "This process ignores pauses and cancellations"


async def order(connection: AmqpConnection, streams: Streams, wanted: Collection[Entry]) -> None:
    """Store entries in the control stream, and declare it if it is missing.

    Raises:
        AMQPError: the connection was lost. The entries may be stored.
        LedgerUnavailable: the stream does not exist, or this user may not write to it.
        BrokerError: the server refused them for now.
    """
    stream, body, limit = streams.names.control, entries.encode(wanted), connection.size_limit
    bodies = [body] if limit is None else fit_entries(body, limit)
    envelopes = [Envelope(stream, "", codec.encode({"app_id": "dibs"}), each) for each in bodies]
    for is_declared in (False, True):
        try:
            if is_declared:
                await streams.declare(connection)
            states = await publish_confirmed(connection, envelopes)
            if PublishState.REFUSED in states:
                raise BrokerError(f"The stream {stream} has no leader and accepts no messages. Try again.")
            if PublishState.RETURNED not in states:
                return
        except exceptions.ChannelClosedByBroker as error:
            if connection.size_limit != limit:
                await order(connection, streams, wanted)
                return
            code, text = errors.code_of(error), errors.text_of(error)
            if code != errors.NOT_FOUND or is_declared:
                advice = errors.limit_advice(text) or f"Allow this user to declare and write to {stream}."
                raise LedgerUnavailable(f"Cannot cancel, pause or resume: {text}. {advice}") from error
    raise LedgerUnavailable(f"The exchange {stream} is not bound to a stream. Check its bindings.")


class CancelRequests:
    """The cancel requests for the jobs that a process asks about. Reads no further back than those jobs need."""

    def __init__(self, stream: str) -> None:
        self._stream = stream
        self._reader: StreamReader | None = None
        self._catching_up = SharedRequest(self._catch_up)
        #: The enqueue time of the oldest job of each waiting caller.
        self._wanted: list[int] = []
        #: The time of the last request by job id. It is complete for the jobs that were enqueued from `_since` on.
        self._asked: dict[str, int] = {}
        self._since = 0

    async def find(self, connection: AmqpConnection, jobs: Mapping[str, int | None]) -> dict[str, int]:
        """Return the time of the last cancel request of each job that has one. Empty if the stream is unreadable.

        `jobs` has the time of each job's enqueue by its id, and must not be empty.
        """
        oldest = min(enqueued or 0 for enqueued in jobs.values())
        self._wanted.append(oldest)
        try:
            known = await self._catching_up.run(connection)
        finally:
            self._wanted.remove(oldest)
        asked = {job_id: known[job_id] for job_id in jobs if job_id in known}
        return {job_id: at for job_id, at in asked.items() if _means(at, job_id, jobs[job_id])}

    async def _catch_up(self, connection: AmqpConnection) -> dict[str, int]:
        reader, oldest = self._reader, min(self._wanted)
        try:
            if reader is None or not reader.is_open or oldest < self._since:
                reader = await self._open(connection, oldest)
            await reader.reach(await reader.end())
        except exceptions.ChannelClosedByBroker:
            return {}
        return self._asked

    async def _open(self, connection: AmqpConnection, enqueued: int) -> StreamReader:
        if self._reader is not None:
            await self._reader.close()
        now = now_ms()
        # Twice the job's age, so that a walk through ever older jobs needs few readers.
        self._since = max(0, min(now, 2 * enqueued - now) - 1000 * _SLACK)
        age: Start = f"{(now - self._since) // 1000 + _SLACK}s" if self._since else "first"
        last = await end_of(connection, self._stream) - 1
        first = await offset_at(connection, self._stream, age) if last > 0 else None
        self._asked = {}
        start: Start = max(0, last if first is None else first) or "first"
        self._reader = reader = await StreamReader.open(connection, self._stream, start=start, on_batch=self._take)
        reader.known_end = last + 1
        await reader.reach(reader.known_end)
        return reader

    def _take(self, batch: Batch) -> None:
        for entry in (entry for _, body in batch for entry in entries.decode(body)):
            if isinstance(entry, Cancel):
                self._asked.update((each, max(entry.at, self._asked.get(each, 0))) for each in entry.ids)
            elif isinstance(entry, Replayed):
                for each in entry.ids:
                    self._asked.pop(each, None)


def _means(at: int, id: str, enqueued: int | None) -> bool:  # noqa: A002
    """Tell whether a cancel applies to this job and not to an earlier one with its id.

    Clocks of different hosts are compared only for caller-chosen ids.
    """
    return enqueued is None or enqueued <= at or is_its_own(id, enqueued)


class ControlState:
    """The pauses and the cancelled jobs. Only the I/O thread writes them; other threads may read them."""

    def __init__(self, streams: Streams, on_news: Callable[[], None]) -> None:
        """Start empty. Once the stream is read to its end, `on_news` is called after each change."""
        self._streams = streams
        self._on_news = on_news
        self._connection: AmqpConnection | None = None
        #: Reads again after a while.
        self._retry: asyncio.Task[None] | None = None
        self._lock = asyncio.Lock()
        #: The offset of the entry to come.
        self._next = 0
        self._is_live = False
        self._retries = 0
        #: The last try cost the connection, and whether any other one would.
        self._is_costly = self._is_hopeless = False
        #: Tries in a row that cost the connection, and whether the last one got no answer.
        self._crashes, self._is_down = 0, False
        #: Queues, without the namespace.
        self.paused: frozenset[str] = frozenset()
        #: By task, including those that have ended by themselves. A change replaces the dictionary.
        self.pauses: dict[str, PausedTask] = {}
        #: The time of the last cancel request for each job id.
        self.cancels: dict[str, int] = {}
        #: The numbers and rates that were set by hand, by the limit's name. A change replaces the dictionary.
        self.limits: dict[str, int] = {}
        self.rates: dict[str, RateOverride] = {}
        #: The last entry of each task, and of each of its queues.
        self.reconciled: dict[str, Reconciled] = {}
        self._reconciled_in: dict[str, dict[str, Reconciled]] = {}
        #: When a periodic drop last began to read a queue's many dead letters. See `Broker.claim_dead_scan`.
        self.dead_scans: dict[str, int] = {}
        self.features: set[str] = set()
        self._on_use: dict[str, Callable[[], object]] = {}

    def add_reconciled(self, entry: Reconciled) -> None:
        """Keep the record of a pass. One for all queues replaces the task's others."""
        known = self._reconciled_in.get(entry.task, {}) if entry.queue else {}
        known[entry.queue] = self.reconciled[entry.task] = entry
        self._reconciled_in[entry.task] = known

    def find_reconciled(self, task: str, queue: str) -> Reconciled | None:
        """Return the record of the last pass over a task's jobs in a queue. Thread-safe."""
        known = self._reconciled_in.get(task, {})
        return known.get(queue) or known.get("")

    def when_used(self, feature: str, callback: Callable[[], object]) -> None:
        """Call `callback` once the namespace uses a feature: now, or later on the I/O thread. Thread-safe."""
        self._on_use[feature] = callback
        if feature in self.features:
            self._on_use.pop(feature, bool)()

    @property
    def place(self) -> int:
        """The read offset. It grows while `follow` makes progress."""
        return self._next

    def means(self, message: Message) -> bool:
        """Tell whether this job has a cancel request."""
        at = self.cancels.get(message.id)
        return at is not None and _means(at, message.id, message.enqueued)

    async def revoke(self, connection: AmqpConnection, *, messages: Sequence[Message]) -> None:
        """Revoke the cancel requests of dead jobs that are about to be replayed. Raises as `order` does."""
        await self.follow(connection)
        if meant := [message.id for message in messages if self.means(message)]:
            await order(connection, self._streams, [Replayed(meant, "", now_ms())])
            await asyncio.sleep(_DELIVERED_WITHIN)

    async def follow(self, connection: AmqpConnection) -> None:
        """Read the stream to its end, then follow it. A failure is logged once and retried."""
        if self._connection is connection and self._retry is not None and not self._retry.done():
            return
        async with self._lock:
            if self._is_costly and self._connection is not connection:
                self._connection, self._is_live = connection, False
                self._follow_soon(connection)
            elif self._connection is not connection or (not self._is_live and self._retry is None):
                await self._follow(connection)

    async def _follow(self, connection: AmqpConnection) -> None:
        self._connection, self._is_live = connection, False
        if self._retry is not asyncio.current_task():
            self._give_up_retry()
        try:
            async with asyncio.timeout(_CATCH_UP_TIMEOUT) as limit:
                while not await self._catch_up(connection, limit):
                    await asyncio.sleep(_POLL_INTERVAL)
                await self._go_on(connection)
        except TimeoutError:
            if not self._is_down:
                text = "%s until the stream is available. Jobs still run. Start the nodes that hold it. stream=%s"
                _log.warning(text, _UNHEEDED, self._streams.names.control)
            self._is_down = True
            self._follow_soon(connection)
        except (exceptions.AMQPError, LedgerUnavailable) as error:
            if connection.is_open:
                self._streams.tell(_UNHEEDED, errors.text_of(error))
                self._follow_soon(connection)
            elif errors.code_of(error) >= errors.NOT_IMPLEMENTED:
                # The server has no streams, or can't bring this one up, and takes it out on the connection.
                self._crashes += 1
                if self._crashes >= CRASHES or errors.has_no_streams(error):
                    self._streams.tell(_UNHEEDED, errors.text_of(error))
                    self._is_costly, self._is_hopeless = True, errors.has_no_streams(error)

    def _follow_soon(self, connection: AmqpConnection) -> None:
        self._give_up_retry()
        if not self._is_hopeless:
            self._retry = asyncio.get_running_loop().create_task(self._follow_later(connection))

    def _give_up_retry(self) -> None:
        retry, self._retry = self._retry, None
        if retry is not None and retry is not asyncio.current_task():
            retry.cancel()

    async def _catch_up(self, connection: AmqpConnection, limit: asyncio.Timeout) -> bool:
        """Read the existing entries. Return False if the server has not started the stream yet."""
        try:
            await self._read(connection, limit)
        except exceptions.ChannelClosedByBroker as error:
            if not errors.is_down(error):
                if errors.code_of(error) != errors.NOT_FOUND:
                    raise
                await self._streams.declare(connection)
            return False
        return True

    async def _read(self, connection: AmqpConnection, limit: asyncio.Timeout) -> None:
        stream = self._streams.names.control
        async with self._streams.turn():
            end = await end_of(connection, stream)
        limit.reschedule(asyncio.get_running_loop().time() + _CATCH_UP_TIMEOUT)
        if end < self._next:  # the stream was deleted and created again
            self._next = 0
        if not self._next:
            self.paused, self.pauses, self.cancels, self.limits, self.rates = frozenset(), {}, {}, {}, {}
        reader = await StreamReader.open(connection, stream, start=self._next or "first", on_batch=self._take)
        try:
            while self._next < end:  # however long it takes: by half of it, jobs would run that were cancelled
                await reader.reach(self._next + 1)
                limit.reschedule(asyncio.get_running_loop().time() + _CATCH_UP_TIMEOUT)
        finally:
            await reader.close()

    async def _go_on(self, connection: AmqpConnection) -> None:
        """Follow the stream through pika. A `StreamReader` would add a small cost to every job on this connection."""
        channel = await Channel.open(connection)
        channel.watch(lambda _: self._begin_again(connection))
        channel.raw.add_on_cancel_callback(lambda _: self._begin_again(connection, is_deleted=True))
        await channel.call(channel.raw.basic_qos, prefetch_count=_WINDOW)
        await channel.call(
            channel.raw.basic_consume,
            queue=self._streams.names.control,
            on_message_callback=lambda _, *message: self._on_message(channel, *message),
            arguments={"x-stream-offset": self._next},
        )
        self._is_live, self._is_costly, self._retries = True, False, 0
        self._crashes, self._is_down = 0, False
        self._give_up_retry()

    def _begin_again(self, connection: AmqpConnection, *, is_deleted: bool = False) -> None:
        """Follow the stream again after it was deleted or its channel closed."""
        if self._is_live and self._connection is connection and connection.is_open:
            self._is_live = False
            if is_deleted:
                self._next = 0
            self._follow_soon(connection)

    async def _follow_later(self, connection: AmqpConnection) -> None:
        await asyncio.sleep((_COSTLY_BACKOFF if self._is_costly else _BACKOFF).delay_after(self._retries + 1))
        self._retries += 1
        async with self._lock:
            if self._connection is connection and connection.is_open:
                await self._follow(connection)
                self._on_news()

    def _on_message(self, channel: Channel, method: Any, properties: Encoded, body: bytes) -> None:
        offset = codec.decode(properties.data).get("headers", {}).get("x-stream-offset", self._next)
        self._take([(offset, body)])
        if channel.is_open:
            channel.raw.basic_ack(method.delivery_tag)
        self._on_news()

    def _take(self, batch: Batch) -> None:
        for offset, body in batch:
            if offset < self._next:
                continue  # servers begin with the chunk that an offset is in
            self._next = offset + 1
            for entry in entries.decode(body):
                self._apply(entry)

    def _apply(self, entry: Entry) -> None:
        match entry:
            case Cancel(ids=ids, at=at):
                self.cancels.update((each, max(at, self.cancels.get(each, at))) for each in ids)
            case Replayed(ids=ids):
                self.cancels = {each: at for each, at in self.cancels.items() if each not in ids}
            case Dropped(queue=queue, at=at):
                self.dead_scans[queue] = at
            case InUse(feature=feature):
                self.features.add(feature)
                self._on_use.pop(feature, bool)()
            case LimitSet(name=name, running=running):
                limits = {**self.limits, name: running}
                self.limits = {each: number for each, number in limits.items() if number and number > 0}
            case RateSet(name=name, rate=rate, per=per):
                rates = {**self.rates, name: RateOverride(rate or 0, per)}
                self.rates = {each: value for each, value in rates.items() if value.starts > 0}
            case Reconciled():
                self.add_reconciled(entry)
            case QueuePause(queue=queue, is_paused=is_paused):
                self.paused = self.paused | {queue} if is_paused else self.paused - {queue}
            case TaskPause(task=task, is_paused=is_paused, at=at, until=until):
                pauses = {**self.pauses, task: PausedTask(task=task, since=at, until=until)}
                self.pauses = {name: each for name, each in pauses.items() if is_paused or name != task}
            case _:
                pass  # of a later version
