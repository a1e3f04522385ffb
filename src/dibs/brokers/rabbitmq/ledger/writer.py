"""Writes a process's records to the ledger stream, and retries until they are stored.

A record costs the server as much as a job, so the entries of rapid enqueues are batched for a few milliseconds. The
writer has its own channel on the producer's connection, so its errors do not affect jobs. It never raises. During an
alarm, or after the ledger has stopped accepting records, it releases waiting callers and buffers the records. Runs on
the producer's I/O thread.
"""

import asyncio
import contextlib
import itertools
import logging
import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import codec, errors
from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.channel import Channel, Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.publisher import ConfirmWatchdog, Publisher, PublishState
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Dropped
from dibs.brokers.rabbitmq.ledger.fitting import fit_entries
from dibs.brokers.rabbitmq.ledger.notifications import Notification, Notifier
from dibs.brokers.rabbitmq.ledger.streams import AFTER_REFUSAL, CRASHES, Streams
from dibs.model.backoff import Backoff
from dibs.model.message import now_ms

_log = logging.getLogger("dibs.rabbitmq")

#: The longest wait in seconds for more entries, and the size in bytes that ends the wait.
_COMPANY, _ENOUGH = 0.02, 32 * 1024
#: How many bytes of records are kept until they are stored.
MOST_BYTES = 16 * 1024 * 1024
#: A record above the first size, as with a large result, enlarges the buffer, by at most the second size in all.
_LARGE_BYTES, _MOST_EXTRA_BYTES = 1024 * 1024, 256 * 1024 * 1024
#: How many withdrawn jobs are remembered.
_MOST_WITHDRAWN = 10_000
#: Seconds before a failed write is retried.
_PAUSE = 1.0
#: How often the streams are made before anything was stored in them. A server that has just started takes seconds
#: to bring them up.
_TRIES = 10
#: The pause before a stream that closed the connection is used again.
_REST = Backoff(first=60.0, limit=600.0, jitter=False)


class LedgerRecord:
    """One message to the ledger."""

    __slots__ = ("answers", "body", "is_stored", "is_void", "is_withdrawn", "number", "on_over")

    def __init__(
        self, body: bytes, on_over: Callable[[], object] | None = None, answers: Sequence[Notification] = ()
    ) -> None:
        """`on_over` is called once, when `body` is stored or no longer worth waiting for. `answers` follow it."""
        self.body = body
        self.on_over = on_over
        self.answers = answers
        #: Tells it from the others of this process.
        self.number = 0
        #: Is asked before each attempt to send it. If it says True, the record is withdrawn.
        self.is_void: Callable[[], bool] | None = None
        self.is_withdrawn = self.is_stored = False

    def release(self) -> None:
        """Call `on_over`, at most once."""
        on_over, self.on_over = self.on_over, None
        if on_over is not None:
            on_over()


class LedgerWriter:
    """The records of one process."""

    def __init__(self, streams: Streams, answers: Notifier) -> None:
        self._streams = streams
        self._answers = answers
        self._connection: AmqpConnection | None = None
        self._publisher: Publisher[LedgerRecord] | None = None
        self._watchdog = ConfirmWatchdog(self._on_silent)
        self._background = BackgroundTasks()
        self._is_opening = False
        self._is_blocked = False
        #: The last attempt to reach the ledger on this connection failed.
        self._is_missing = False
        #: Nor by any other one, for now or for ever: trying costs the connection.
        self._is_hopeless = False
        #: A record was stored once, so records are kept while the ledger is missing.
        self._has_worked = False
        #: How often it was missing since something was stored.
        self._misses = 0
        self._next_try: asyncio.TimerHandle | None = None
        #: How often the streams were made since something was stored.
        self._declares = 0
        #: How many connections the server ended since then.
        self._crashes = 0
        self._numbers = itertools.count(1)
        #: Enqueue entries that wait to be batched.
        self._held: list[bytes] = []
        #: The time of the last `announce`.
        self._announced = -math.inf
        self._timer: asyncio.TimerHandle | None = None
        #: Not sent, or to be sent again.
        self._waiting: deque[LedgerRecord] = deque()
        self._bytes = 0
        #: The buffer's room for the largest `write_all` and for large records, since it was last empty.
        self._extra_bytes = 0
        self._lost = 0
        #: The most recently withdrawn jobs. The caller may enqueue them again.
        self.withdrawn: dict[str, None] = {}
        #: Callbacks that are due once all records below their number are stored.
        self._asked: deque[tuple[int, Callable[[], object]]] = deque()

    def on_open(self, connection: AmqpConnection) -> None:
        """Use this connection from now on."""
        self._connection, self._publisher = connection, None
        self._is_missing, self._is_blocked = self._is_hopeless, False
        self._declares = 0
        if self._waiting:
            self._open_soon()

    def announce(self, bodies: Iterable[bytes]) -> bytes:
        """Add enqueue entries. Return the frames to write together with the jobs, unless the entries are batched."""
        loop = asyncio.get_running_loop()
        before, self._announced = self._announced, loop.time()
        self._held += bodies
        if self._announced - before >= _COMPANY or sum(map(len, self._held)) >= _ENOUGH:
            return self._frames()
        if self._timer is None:
            self._timer = loop.call_later(_COMPANY, self._flush)
        return b""

    def write(self, record: LedgerRecord) -> None:
        """Send a record now."""
        self._flush([record])

    def write_all(self, bodies: Sequence[bytes]) -> None:
        """Send the records of a flow now. They arrive at once, and may be more than the buffer holds."""
        self._extra_bytes = max(self._extra_bytes, sum(map(len, bodies)))
        self._flush(map(LedgerRecord, bodies))

    def withdraw(self, ids: Sequence[str], queue: str) -> None:
        """Record that these announced jobs were not stored. `queue` is the queue of any of them."""
        self.withdrawn.update(dict.fromkeys(ids))
        while len(self.withdrawn) > _MOST_WITHDRAWN:
            del self.withdrawn[next(iter(self.withdrawn))]
        self.write(LedgerRecord(entries.encode([Dropped(list(ids), queue, now_ms())])))

    def block(self) -> None:
        """Buffer records during an alarm, and release their callers."""
        self._is_blocked = True
        for record in self._unstored():
            record.release()

    def unblock(self) -> None:
        """Send the buffered records."""
        self._is_blocked = False
        self._flush()

    def call_when_told(self, on_stored: Callable[[], object]) -> None:
        """Call `on_stored` once all records written so far are stored."""
        self._flush()
        self._asked.append((next(self._numbers), on_stored))
        self._notify_waiters()

    def _flush(self, records: Iterable[LedgerRecord] = ()) -> None:
        """Take on records, and send all that can be sent now."""
        if (frames := self._frames(records)) and self._publisher is not None:
            self._publisher.channel.connection.write(frames)

    def _frames(self, records: Iterable[LedgerRecord] = ()) -> bytes:
        """Queue the batched entries and these records, and return the frames that can be written now."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for body in entries.gather(self._held):
            self._take(LedgerRecord(body))
        self._held.clear()
        for record in records:
            self._take(record)
        if not self._waiting:
            return b""
        if self._publisher is None or not self._publisher.channel.is_open:
            self._open_soon()
            return b""
        if self._is_blocked:
            return b""
        for record in [each for each in self._waiting if each.is_void is not None and each.is_void()]:
            self._waiting.remove(record)
            self._bytes -= len(record.body)
            record.is_withdrawn = True
            asyncio.get_running_loop().call_soon(self._notify_waiters)
        if (limit := self._publisher.channel.connection.size_limit) is not None:
            self._waiting = deque(part for record in self._waiting for part in self._fit(record, limit))
        envelopes = []
        exchange = self._streams.names.ledger
        for record in self._waiting:
            header = codec.encode({"app_id": "dibs", "message_id": str(record.number)})
            envelopes.append((Envelope(exchange, "", header, record.body), record))
        self._waiting.clear()
        frames = self._publisher.frames(envelopes)
        self._watchdog.watch(self._publisher)
        return frames

    def _fit(self, record: LedgerRecord, limit: int) -> list[LedgerRecord]:
        """Split a record that the server would refuse. Its caller waits for the last part."""
        if len(record.body) <= limit:
            return [record]
        *parts, last = map(LedgerRecord, fit_entries(record.body, limit) or [entries.encode([])])
        self._bytes += sum(len(part.body) for part in (*parts, last)) - len(record.body)
        for part in parts:
            part.number = record.number
        record.body = last.body
        return [*parts, record]

    def _take(self, record: LedgerRecord) -> None:
        if self._is_missing and not self._has_worked:
            self._pass(record)
            return
        if len(record.body) > _LARGE_BYTES and self._extra_bytes < _MOST_EXTRA_BYTES:
            self._extra_bytes += len(record.body)
        most_bytes = MOST_BYTES + self._extra_bytes
        while self._waiting and self._bytes + len(record.body) > most_bytes:
            self._lose(self._waiting.popleft())
        if self._bytes + len(record.body) > most_bytes:
            self._lose(record)
            return
        self._bytes += len(record.body)
        record.number = next(self._numbers)
        self._waiting.append(record)
        if self._is_missing:
            self._pass(record)
        elif self._is_blocked:
            record.release()

    def _lose(self, record: LedgerRecord) -> None:
        if record.number:
            self._bytes -= len(record.body)
        if not self._lost:
            _log.warning("The ledger is not accepting records. Some job history will be missing.")
        self._lost += 1
        self._pass(record)

    def _pass(self, record: LedgerRecord) -> None:
        """Release a record's caller and send its notifications."""
        record.release()
        answers, record.answers = record.answers, ()
        self._answers.send(answers)

    def _open_soon(self, pause: float = 0.0, *, declares: bool = False) -> None:
        connection = self._connection
        if connection is not None and connection.is_open and not (self._is_opening or self._is_missing):
            self._is_opening = True
            self._background.begin(self._open(connection, pause, declares=declares))

    async def _open(self, connection: AmqpConnection, pause: float, *, declares: bool) -> None:
        """Open the channel. A missing stream is detected by the first publish."""
        is_down = False
        try:
            await asyncio.sleep(pause)
            if declares and self._streams.may_declare:
                await self._streams.declare(connection)
            publisher = await Publisher.open(connection, self._answer, self._notify_waiters)
        except exceptions.ChannelClosedByBroker as error:
            is_down = errors.is_down(error)
            if self._connection is connection and not is_down:
                self._miss(errors.text_of(error))
        except exceptions.AMQPError as error:  # the connection is lost: the next one opens its own
            if declares and errors.code_of(error) >= errors.NOT_IMPLEMENTED:
                self._on_crash(error)
        else:
            if self._connection is connection and publisher.channel.is_open:
                self._publisher = publisher
                publisher.channel.watch(self._on_channel_closed)
                self._flush()
        finally:
            self._is_opening = False
        if self._waiting and self._publisher is None:
            self._open_soon(_PAUSE if is_down else 0.0, declares=is_down)

    def _on_crash(self, error: Exception) -> None:
        """Pause writing if the stream keeps costing the connection, which jobs need too."""
        self._crashes += 1
        if errors.has_no_streams(error):
            self._streams.absence = error
        elif self._crashes >= CRASHES:
            asyncio.get_running_loop().call_later(_REST.delay_after(self._crashes - CRASHES + 1), self._hope)
        else:
            return
        self._is_hopeless = True
        self._miss(errors.text_of(error))

    def _hope(self) -> None:
        """Resume writing. The stream may have recovered."""
        self._is_hopeless = self._is_missing = False
        self._flush()

    def _miss(self, reason: str) -> None:
        """Do without a ledger, and try it again later."""
        self._is_missing = True
        self._streams.tell("Job status and results are not recorded by this process", reason)
        self._take_back()
        for record in list(self._waiting):
            self._pass(record)
        if not self._has_worked:
            self._waiting.clear()
            self._bytes = 0
        self._notify_waiters()
        if self._next_try is None:
            self._misses += 1
            pause = AFTER_REFUSAL.delay_after(self._misses)
            self._next_try = asyncio.get_running_loop().call_later(pause, self._try_again)

    def _try_again(self) -> None:
        self._next_try, self._is_missing = None, self._is_hopeless
        self._flush()

    def _answer(self, record: LedgerRecord, state: PublishState) -> None:
        if state == PublishState.RETURNED:
            self._waiting.append(record)
            self._recover("the exchange is not bound to a stream")
        elif state == PublishState.REFUSED:  # the stream has no leader now
            self._waiting.append(record)
            asyncio.get_running_loop().call_later(_PAUSE, self._flush)
        else:
            if self._misses:
                _log.info("Job status and results are recorded again.")
            self._declares = self._crashes = self._misses = 0
            self._has_worked = record.is_stored = True
            self._bytes -= len(record.body)
            if not self._bytes:
                self._extra_bytes = 0
            if self._lost:
                _log.warning("The ledger accepts records again. lost=%d", self._lost)
                self._lost = 0
            self._pass(record)

    def _recover(self, why: str) -> None:
        """Declare the streams, and send the records again on a new channel."""
        self._close_channel()
        self._declares += 1
        if self._declares > _TRIES:
            self._miss(why)
        else:
            self._open_soon(0.0 if self._declares == 1 else _PAUSE, declares=True)

    def _on_silent(self, publisher: Publisher[LedgerRecord]) -> None:
        """Send the records again on a new channel. Readers ignore duplicates."""
        if publisher is self._publisher and not self._is_blocked:
            self._close_channel()
            self._open_soon()

    def _close_channel(self) -> None:
        if self._publisher is not None:
            self._background.begin(_close(self._publisher.channel))
        self._take_back()

    def _take_back(self) -> list[LedgerRecord]:
        """Stop using the channel, queue its unanswered records again, and return them."""
        publisher, self._publisher = self._publisher, None
        sent = [] if publisher is None else publisher.abandon()
        self._waiting.extendleft(reversed(sent))
        return sent

    def _on_channel_closed(self, reason: Exception) -> None:
        sent = self._take_back()
        match errors.code_of(reason):
            case errors.NOT_FOUND:
                self._recover(errors.text_of(reason))
            case errors.ACCESS_REFUSED:
                self._miss(errors.text_of(reason))
            case errors.PRECONDITION_FAILED:
                if errors.size_limit_of(reason) is None:  # otherwise `_fit` knows the limit now
                    for record in sent:  # it would close the next channel too
                        self._waiting.remove(record)
                        self._lose(record)
                self._open_soon()
            case errors.INTERNAL_ERROR if sent:
                self._on_crash(reason)
            case _:
                self._open_soon(_PAUSE)

    def _unstored(self) -> list[LedgerRecord]:
        return [*(() if self._publisher is None else self._publisher.pending()), *self._waiting]

    def _notify_waiters(self) -> None:
        while self._asked:
            number, on_stored = self._asked[0]
            if not self._is_missing and any(record.number < number for record in self._unstored()):
                return
            self._asked.popleft()
            on_stored()


async def _close(channel: Channel) -> None:
    with contextlib.suppress(exceptions.AMQPError):
        await channel.close()
