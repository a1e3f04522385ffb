"""A process's reply queue, which receives outcomes and ping answers on its own connection.

The queue is declared when the process first waits, and later jobs name it in `reply_to`. Outcomes of earlier jobs,
and those missed during an outage, are searched in the ledger stream.
"""

import asyncio
import contextlib
import functools
import os
import time
import uuid
from collections import OrderedDict
from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import Any
from weakref import WeakKeyDictionary

import msgspec
import pika
from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.channel import CLASSIC, Channel, request
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection, Encoded
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.amqp.login import heartbeat
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Merged, Settled, is_earlier
from dibs.brokers.rabbitmq.ledger.results import ResultWatcher
from dibs.brokers.rabbitmq.ledger.streams import Streams, refusal
from dibs.errors import AccessRefused, BrokerBusy, DibsError, UsageError
from dibs.ledger.job_info import Ending
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.message import now_ms
from dibs.model.url import Address

#: How many endings are remembered, and of how many bytes in all.
_REMEMBERED, _REMEMBERED_BYTES = 10_000, 16 * 1024 * 1024
#: Seconds after the last answer at which a ping ends: if the workers could not be counted, and if one that was
#: counted is missing. The time of a few round trips is added to both.
_QUIET, _LONGEST_CALL = 0.1, 1.0
_ROUND_TRIPS = 5
#: Seconds that connecting and a ping may always take.
_CALL_TIMEOUT = 5.0
#: For how many heartbeats a connection may have been lost before that was noticed, and one for clocks that differ.
_SILENT_BEATS = 4

_SNAPSHOT = msgspec.json.Decoder(WorkerInfo)


class _Ping:
    """A ping that goes on."""

    def __init__(self) -> None:
        #: By their names, which containers on one machine may share, and when they were started.
        self.answers: dict[tuple[str, int], WorkerInfo] = {}
        #: How many have answered.
        self.heard = 0
        #: No worker can hear it.
        self.is_returned = False
        self.is_news = asyncio.Event()

    def take(self, body: bytes) -> None:
        """Record an answer. It may come from another version, or be empty."""
        with contextlib.suppress(msgspec.DecodeError):
            snapshot = _SNAPSHOT.decode(body)
            self.answers[snapshot.worker, snapshot.started] = snapshot
        self.heard += 1
        self.is_news.set()


class Replies:
    """The reply queue and the futures that wait on it. Thread-safe."""

    def __init__(self, address: Address, streams: Streams, on_queue: Callable[[str], None]) -> None:
        """Begin to make it, in the background.

        Args:
            address: of the server.
            streams: of the namespace.
            on_queue: is called with the queue's name once it is there.
        """
        self._names = streams.names
        self._queue = self._new_name()
        self._on_queue = on_queue
        #: Jobs enqueued after this time (ms) report to the queue. None while the queue does not exist.
        self._since: int | None = None
        self._silence = _SILENT_BEATS * 1000 * heartbeat(address)
        self._lost_at = now_ms()
        self._why_not: BaseException = exceptions.ChannelWrongStateError("The channel is closed.")
        self._channel: Channel | None = None
        self._setting_up: asyncio.Task[None] | None = None
        self._is_set_up = asyncio.Event()
        self._waiting: dict[str, list[Future[Ending | None]]] = {}
        #: Recent outcomes and merges, oldest first.
        self._remembered: OrderedDict[str, Settled | Merged] = OrderedDict()
        self._remembered_bytes = 0
        #: The enqueue time of the job that a future waits for, by id. An earlier job with that id may still end.
        self._enqueued: WeakKeyDictionary[Future[Ending | None], dict[str, int]] = WeakKeyDictionary()
        self._watcher = ResultWatcher(streams, self._on_ended, self._on_unreadable)
        #: The running pings, by their marks.
        self._calls: dict[str, _Ping] = {}
        self._counting: asyncio.Task[int] | None = None
        #: During an alarm the server reads nothing more here, once something was published.
        self._is_blocked = asyncio.Event()
        self._alarm = BrokerBusy()
        self._link = AmqpLink(
            address, "replies", on_open=self.on_open, on_lost=self.on_lost, on_refused=self.on_refused
        )

    def watch(self, id: str, future: Future[Ending | None]) -> None:  # noqa: A002 -- the API's word
        """Resolve a future with the outcome of a job that this process enqueued under a generated id."""
        self._need_thread()
        self._link.post(self._watch, id, future, made_at(id))

    def watch_from(self, offset: int, id: str, enqueued: int | None, future: Future[Ending | None]) -> None:  # noqa: A002
        """Resolve a future with the outcome of a job that had not ended before this ledger offset."""
        self._need_thread()
        self._link.post(self._watch, id, future, None, offset, enqueued)

    def ping(self, timeout: float, *, stack_of: str = "") -> Callable[[], list[WorkerInfo]]:
        """Ask all workers for their snapshots. Return a function that waits for the answers.

        `stack_of` is the id of a job whose stack its worker must add to later snapshots.

        The function raises BrokerBusy during an alarm, and a BrokerError if the request fails.
        """
        ask = functools.partial(self._ping_unless_blocked, body=stack_of.encode())
        call = self._link.begin(functools.partial(self._link.repeating, ask))
        return lambda: self._link.wait(call, max(timeout, _CALL_TIMEOUT), "listing the workers")

    def close(self) -> None:
        """Disconnect, and fail the waiting futures."""
        self._link.close(is_heard=not self._is_blocked.is_set())
        closed = DibsError("The broker was closed while waiting for a job's result.")
        self._fail(self._waiting, closed)  # the I/O thread has ended

    def _need_thread(self) -> None:
        if not self._link.start_thread():
            raise UsageError("Cannot wait for a result: Python is exiting and starts no more threads.")

    # The methods below run on the I/O thread.

    def on_open(self, connection: AmqpConnection) -> None:
        """Declare the queue again, and search for the outcomes that were missed."""
        self._is_set_up.clear()
        self._is_blocked.clear()
        connection.watch_alarms(self._block, self._is_blocked.clear)
        self._setting_up = asyncio.get_running_loop().create_task(self._set_up(connection))
        for job_id in self._waiting:
            self._watcher.search_for(job_id, since=self._lost_at)
        self._watcher.on_open(connection)

    def on_lost(self, _: BaseException) -> None:
        """Note from when outcomes may have been missed."""
        self._lost_at, self._channel, self._since = now_ms() - self._silence, None, None
        self._watcher.on_lost()

    def on_refused(self, error: AccessRefused) -> None:
        """Fail the waiting futures."""
        self._fail(self._waiting, error)

    def _on_unreadable(self, ids: Collection[str], error: BaseException) -> None:
        """Fail the futures of jobs whose outcome cannot be searched."""
        self._fail(ids, refusal(self._link.location, self._names.ledger, error))

    def _fail(self, ids: Collection[str], why: DibsError) -> None:
        for job_id in tuple(ids):
            for future in self._waiting.pop(job_id, ()):
                if not future.done() and future.set_running_or_notify_cancel():
                    future.set_exception(why)

    async def _set_up(self, connection: AmqpConnection) -> None:
        """Declare the reply queue. If that fails, all outcomes are read from the stream."""
        names = self._names
        try:
            await _declare(connection, names.reply)
            channel = await Channel.open(connection)
            raw = channel.raw
            await channel.call(raw.queue_declare, queue=self._queue, exclusive=True, arguments=CLASSIC)
            await channel.call(raw.queue_bind, queue=self._queue, exchange=names.reply, routing_key=self._queue)
            await channel.call(
                raw.basic_consume, queue=self._queue, on_message_callback=self._on_message, auto_ack=True
            )
        except exceptions.AMQPError as error:
            if errors.code_of(error) == errors.LOCKED:  # by the last connection, whose end the server has not noticed
                self._queue = self._new_name()
                await self._set_up(connection)
            else:
                self._refuse_calls(error)
            return
        self._channel = channel
        self._on_queue(self._queue)
        self._since = now_ms()
        self._is_set_up.set()

    def _new_name(self) -> str:
        return f"{self._names.reply}.{os.urandom(9).hex()}"

    def _refuse_calls(self, error: BaseException) -> None:
        self._is_set_up.set()
        self._channel = None
        self._why_not = error

    def _watch(
        self,
        id: str,  # noqa: A002
        future: Future[Ending | None],
        made: int | None,
        offset: int | None = None,
        enqueued: int | None = None,
    ) -> None:
        known = (self._remembered.get(id) or self._watcher.passed.get(id)) if offset is None else None
        may_come_again = isinstance(known, Settled) and known.outcome == "dead"  # by a replay: the stream knows
        if isinstance(known, Settled) and not may_come_again:
            _resolve(future, _ending_of(known))
            return
        self._link.ask()
        self._waiting.setdefault(id, []).append(future)
        if enqueued is not None:
            self._enqueued[future] = {id: enqueued}
        future.add_done_callback(
            lambda future: self._link.post(self._leave, id, future) if future.cancelled() else None
        )
        if may_come_again or offset is not None or self._since is None or made is None or made <= self._since:
            self._watcher.search_for(id, since=made or 0, offset=offset)
        if isinstance(known, Merged):
            self._follow_merge(known)

    def _follow_merge(self, merge: Merged) -> None:
        """Also wait for the job that does a call's work. After a leader's crash, the call may still run itself."""
        for future in self._waiting.get(merge.id, ()):
            if future not in (futures := self._waiting.setdefault(merge.into, [])):
                futures.append(future)
                # That job notifies only the process that enqueued it. The merge's time is of another clock.
                self._watcher.search_for(merge.into, since=min(merge.at, made_at(merge.id) or merge.at))
                future.add_done_callback(functools.partial(self._leave_merge, merge))

    def _leave_merge(self, merge: Merged, future: Future[Ending | None]) -> None:
        with contextlib.suppress(DibsError):  # closed meanwhile
            for job_id in (merge.id, merge.into):
                self._link.post(self._leave, job_id, future)

    def _leave(self, id: str, future: Future[Ending | None]) -> None:  # noqa: A002
        futures = self._waiting.get(id, [])
        if future in futures:
            futures.remove(future)
        if not futures and self._waiting.pop(id, None) is not None:
            self._watcher.forget(id)

    def _on_message(self, _channel: Any, _method: Any, properties: Encoded, body: bytes) -> None:
        mark = codec.decode(properties.data).get("correlation_id")
        if mark is None:
            for entry in entries.decode(body):
                if isinstance(entry, Merged) or (isinstance(entry, Settled) and entry.is_final):
                    self._on_ended(entry)
        elif mark in self._calls:
            self._calls[mark].take(body)

    def _on_ended(self, entry: Settled | Merged) -> None:
        self._remember(entry)
        if isinstance(entry, Merged):
            self._follow_merge(entry)
            return
        for future in self._waiting.pop(entry.id, ()):
            if is_earlier(entry.enqueued, self._enqueued.get(future, {}).get(entry.id)):
                self._waiting.setdefault(entry.id, []).append(future)
            else:
                _resolve(future, _ending_of(entry))
        if entry.id not in self._waiting:
            self._watcher.forget(entry.id)

    def _remember(self, entry: Settled | Merged) -> None:
        """Cache an outcome. Evicted ones are searched in the stream."""
        before = self._remembered.pop(entry.id, None)
        if before is not None:
            self._remembered_bytes -= _bytes_of(before)
        self._remembered[entry.id] = entry
        self._remembered_bytes += _bytes_of(entry)
        while len(self._remembered) > _REMEMBERED or self._remembered_bytes > _REMEMBERED_BYTES:
            _, oldest = self._remembered.popitem(last=False)
            self._remembered_bytes -= _bytes_of(oldest)
            if self._since is not None:
                self._since = max(self._since, made_at(oldest.id) or now_ms())

    def _block(self, reason: str) -> None:
        self._alarm = BrokerBusy(
            f"{self._link.location} blocks publishing: it is {reason}. Workers cannot be listed until that is fixed."
        )
        self._is_blocked.set()

    async def _ping_unless_blocked(self, connection: AmqpConnection, body: bytes) -> list[WorkerInfo]:
        """Ping the workers. During an alarm the server takes neither the question nor the answers."""
        if self._is_blocked.is_set():
            raise self._alarm
        asking = asyncio.create_task(self._ping(connection, body))
        blocked = asyncio.create_task(self._is_blocked.wait())
        try:
            await asyncio.wait({asking, blocked}, return_when=asyncio.FIRST_COMPLETED)
            if not asking.done():
                raise self._alarm
            return await asking
        finally:
            asking.cancel()
            blocked.cancel()

    async def _ping(self, connection: AmqpConnection, body: bytes) -> list[WorkerInfo]:
        await self._is_set_up.wait()
        if self._channel is None or not self._channel.is_open:
            raise self._why_not
        began = time.monotonic()
        channel = await Channel.open(connection)
        travel = _ROUND_TRIPS * (time.monotonic() - began)
        channel.raw.add_on_return_callback(lambda _channel, _method, properties, _body: self._on_return(properties))
        mark, call = os.urandom(6).hex(), _Ping()
        channel.watch(lambda _: call.is_news.set())
        self._calls[mark] = call
        try:
            properties = pika.BasicProperties(reply_to=self._queue, correlation_id=mark)
            channel.raw.basic_publish(self._names.roll, "", body, properties, mandatory=True)
            present = await self._count_workers(connection, _LONGEST_CALL + travel)
            timeout = (_LONGEST_CALL if present else _QUIET) + travel
            with contextlib.suppress(TimeoutError):
                while not call.is_returned and (call.heard < present or not present) and channel.is_open:
                    await asyncio.wait_for(call.is_news.wait(), timeout)
                    call.is_news.clear()
        finally:
            del self._calls[mark]
        if channel.reason is not None and errors.code_of(channel.reason) != errors.NOT_FOUND:
            raise channel.reason
        channel.discard()
        # Without the exchange, there has never been a worker.
        return sorted(call.answers.values(), key=lambda snapshot: snapshot.worker)

    async def _count_workers(self, connection: AmqpConnection, timeout: float) -> int:
        """Return the number of workers, or 0. If the queue's node is dead, the server may take a minute to say so."""
        if self._counting is None or self._counting.done():
            self._counting = asyncio.create_task(_count(connection, self._names.present))
        done, _ = await asyncio.wait([self._counting], timeout=timeout)
        return done.pop().result() if done else 0

    def _on_return(self, properties: Any) -> None:
        """End a ping that no worker can hear."""
        call = self._calls.get(codec.decode(properties.data).get("correlation_id", ""))
        if call is not None:
            call.is_returned = True
            call.is_news.set()


async def _count(connection: AmqpConnection, queue: str) -> int:
    """Return how many workers there are; 0: none, or the server can't tell, or not this user."""
    with contextlib.suppress(exceptions.AMQPError):
        return int((await request(connection, "queue_declare", queue=queue, passive=True)).consumer_count)
    return 0


async def _declare(connection: AmqpConnection, exchange: str) -> None:
    """Declare the reply exchange if permitted. `declare=False` does not apply, as for the reply queue."""
    try:
        await request(connection, "exchange_declare", exchange=exchange, durable=True)
    except exceptions.ChannelClosedByBroker as error:
        if errors.code_of(error) != errors.ACCESS_REFUSED:
            raise


def made_at(id: str) -> int | None:  # noqa: A002
    """Return when an id of dibs' own was made, in ms since 1970; None: it is the caller's own."""
    try:
        number = uuid.UUID(id)
    except ValueError:
        return None
    return number.int >> 80 if number.version == 7 else None


def _resolve(future: Future[Ending | None], ending: Ending | None) -> None:
    if not future.done() and future.set_running_or_notify_cancel():
        future.set_result(ending)


def _ending_of(entry: Settled) -> Ending:
    match entry.outcome:
        case "done":
            return Ending(status="done", result=entry.stored_result, note=entry.note)
        case "dead":
            return Ending(status="dead", reason=entry.reason, error=entry.error)
        case _:
            return Ending(status="cancelled")


def _bytes_of(entry: Settled | Merged) -> int:
    if isinstance(entry, Merged):
        return 500 if entry.call is None else 500 + len(entry.call.body or b"")
    return 500 + len(entry.result or b"") + len(entry.fixes) + len(entry.error or "") + sum(map(len, entry.log))
