"""Enqueues messages: publishes them pipelined, and retries until they are confirmed or the caller times out.

A returned message is retried after its queue is declared, a refused one after a pause, and an unconfirmed one on the
next channel.
"""

import asyncio
import contextlib
import functools
import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors
from dibs.brokers.rabbitmq.amqp.background import BackgroundTasks
from dibs.brokers.rabbitmq.amqp.channel import Envelope
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.amqp.publisher import ConfirmWatchdog, Publisher, PublishState
from dibs.brokers.rabbitmq.amqp.storage_check import try_publish, try_size
from dibs.brokers.rabbitmq.ledger import control, entries
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.brokers.rabbitmq.ledger.notifications import Notification, Notifier
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.brokers.rabbitmq.ledger.writer import LedgerRecord, LedgerWriter
from dibs.brokers.rabbitmq.queues.batch import PublishBatch
from dibs.brokers.rabbitmq.queues.topology import Topology, splits_levels
from dibs.errors import AccessRefused, BrokerBusy, BrokerError, BrokerUnavailable, DibsError, MessageTooLarge
from dibs.model.backoff import Backoff
from dibs.model.url import Address
from dibs.process.closing import close_at_exit

_log = logging.getLogger("dibs.rabbitmq")

#: How many messages, and how many bytes of bodies, may be on their way unconfirmed.
_WINDOW, _WINDOW_BYTES = 2000, 16 * 1024 * 1024
#: How many messages of a batch are published before the next batch gets a turn.
_TURN = 100
#: The pause before a failed batch is published again.
_BACKOFF = Backoff(first=0.05, limit=2.0)
#: The age from which a channel is replaced after a refusal, which may be the channel's fault.
_STALE = Backoff(first=1.0, factor=10.0, limit=30.0, jitter=False)
#: Seconds to wait for the last answers on a channel that is being replaced.
_LAST_ANSWERS = 10.0
#: The same for a silent channel, which is then replaced together with its connection.
_LAST_ANSWERS_IN_SILENCE = 1.0
#: Seconds to wait for the I/O thread to recall a batch that timed out.
_RECALL_TIMEOUT = 1.0
#: Seconds to wait for pending ledger records before closing or reading the ledger.
_LEDGER_TIMEOUT = 2.0
_DELETED = (
    "A queue or one of its delay queues is missing and is declared again. If it was deleted, its jobs are lost. "
    "Check that no policy sets `expires` for it. queue=%s"
)


class RabbitProducer:
    """The publishing side of a broker: one link and one confirm channel, shared by all threads."""

    def __init__(self, address: Address, topology: Topology, streams: Streams) -> None:
        self.topology = topology
        self._streams = streams
        self._answers = Notifier(topology.names.reply)
        self.ledger_writer = LedgerWriter(streams, self._answers)
        #: Unfinished batches by nonce.
        self._batches: dict[str, PublishBatch] = {}
        self._ready: deque[tuple[PublishBatch, deque[int]]] = deque()
        #: Its tokens are a batch and an index into it.
        self._publisher: Publisher[tuple[PublishBatch, int]] | None = None
        #: Whether to replace the channel once all its messages are answered, and when it was opened.
        self._is_stale, self._opened = False, 0.0
        #: How many channels in a row were closed with answers missing.
        self._abandoned = 0
        self._watchdog = ConfirmWatchdog(self._on_silent)
        #: Set while the server blocks publishers.
        self._alarm: BrokerBusy | None = None
        self._window_bytes = 0
        self._splits_levels = False
        self._background = BackgroundTasks()
        self._connection: AmqpConnection | None = None
        #: Ends when the server has read a publish, or when it has blocked the connection.
        self._storage_check: asyncio.Task[None] | None = None
        self._storage_news = asyncio.Event()
        self.link = AmqpLink(
            address, "publisher", on_open=self.on_open, on_lost=self._on_channel_closed, on_refused=self.on_refused
        )
        self._inbox = BatchInbox(self.link.waker(self._take_in))
        close_at_exit(self)  # before the link's own, which would not wait for the ledger

    @property
    def body_bytes(self) -> int | None:
        """The server's size limit, once it has refused a body."""
        connection = self._connection
        return None if connection is None else connection.size_limit

    def publish(self, batch: PublishBatch, timeout: float) -> None:
        """Publish a batch and wait until all of it is stored. Raises as `Broker.send` does."""
        self.link.check_thread()
        landed = threading.Lock()  # an Event takes three locks, and wakes its thread to wait for one of them
        landed.acquire()
        has_landed = False
        try:
            self._inbox.put(batch, landed.release)
            has_landed = self.link.block(landed.acquire, timeout)
        finally:
            if not has_landed:  # the time is up, or the wait was interrupted, as by Ctrl-C
                self.link.post(self._time_out, batch, recalled := threading.Event())
                self.link.block(recalled.wait, _RECALL_TIMEOUT)
        if not batch.is_stored:
            raise batch.failure(self.link.location, timeout, self.link.trouble or self._alarm)

    def submit(self, batch: PublishBatch, on_over: Callable[[], object]) -> None:
        """Start publishing a batch. The I/O thread calls `on_over` when it is stored or has failed permanently."""
        self.link.post(self._submit, batch, on_over)

    def recall(self, batch: PublishBatch) -> None:
        """Stop publishing a batch. Messages that were already sent may still be stored."""
        with contextlib.suppress(DibsError):  # a closed producer publishes nothing anyway
            self.link.post(self._recall, batch)

    def recall_unsent(self, batch: PublishBatch, on_recalled: Callable[[], None]) -> None:
        """Recall a batch that has not ended, and call `on_recalled`. First wait for a confirm that may still come."""

        def recall() -> None:
            if PublishState.SENT in batch.states:
                batch.on_recalled = on_recalled
            elif not batch.is_over:
                self._recall(batch)
                on_recalled()

        self.link.post(recall)

    def write_entries(self, written: Sequence[Entry]) -> None:
        """Write entries to the ledger, without waiting."""
        self.write_record(LedgerRecord(entries.encode(written)))

    def write_record(self, record: LedgerRecord) -> None:
        """Write a record to the ledger, without waiting."""
        self.link.post(self.ledger_writer.write, record)

    def write_confirmed(self, record: LedgerRecord, on_stored: Callable[[], object]) -> None:
        """Do as `write_record`. Call `on_stored` on the I/O thread when it is stored, or never will be."""
        self.write_record(record)
        self.link.post(self.ledger_writer.call_when_told, on_stored)

    def notify(self, answer: Notification) -> None:
        """Send a message to a reply queue, without waiting."""
        self.link.post(self._answers.send, [answer])

    def order(self, wanted: Sequence[Entry], timeout: float, doing: str) -> None:
        """Store entries in the control stream. They are idempotent, so lost connections are retried.

        Raises:
            BrokerUnavailable, BrokerBusy: no confirm within `timeout` seconds. They may be stored.
            LedgerUnavailable: the stream does not exist.
        """
        deadline = time.monotonic() + timeout
        work = functools.partial(control.order, streams=self._streams, wanted=wanted)
        while True:
            try:
                self.link.run(work, max(0.0, deadline - time.monotonic()), doing)
            except BrokerUnavailable as error:
                if self._alarm is not None:
                    raise self._alarm from error
                if time.monotonic() >= deadline:
                    raise
            else:
                return

    def check_storage(self, timeout: float) -> None:
        """Raise `BrokerBusy` if the server blocks publishers, or another `BrokerError` if it does not answer."""
        if self._alarm is None:
            self.link.run(self._try_publish, timeout, "checking that it accepts messages")
        if (alarm := self._alarm) is not None:
            raise BrokerBusy(str(alarm))  # raising one object again and again would grow its traceback

    def flush_ledger(self) -> bool:
        """Wait briefly until the ledger has the records written so far. Return False if it may lack some."""
        is_told = threading.Event()
        if self.link.is_alive and self.link.trouble is None and self._alarm is None:
            with contextlib.suppress(DibsError):  # closed before
                self.link.post(self.ledger_writer.call_when_told, is_told.set)
                self.link.block(is_told.wait, _LEDGER_TIMEOUT)
        return is_told.is_set()

    def confirm_ledger(self, timeout: float) -> None:
        """Wait until the ledger has the records written so far, or raise `BrokerBusy` or `BrokerUnavailable`."""
        deadline = time.monotonic() + timeout
        while not self.flush_ledger():
            if (alarm := self._alarm) is not None:
                raise BrokerBusy(str(alarm))
            if (left := deadline - time.monotonic()) <= 0:
                raise BrokerUnavailable(f"The ledger at {self.link.location} has not confirmed the record.")
            self.link.run(lambda _: asyncio.sleep(0), left, "writing to the ledger")  # waits for a connection

    def close(self) -> None:
        """Flush the ledger's records, disconnect, and fail the unconfirmed batches."""
        self.flush_ledger()
        self.link.close(is_heard=self._alarm is None)
        closed = BrokerUnavailable(f"The connection to {self.link.location} was closed while publishing.")
        self._inbox.refuse(closed)
        for batch in tuple(self._batches.values()):  # the I/O thread has ended
            batch.error = closed
            self._finish(batch)

    # The methods below run on the I/O thread.

    async def _try_publish(self, connection: AmqpConnection) -> None:
        """Publish, because the server reports an alarm only to connections that do."""
        if self._storage_check is None or self._storage_check.done():
            self._storage_news.clear()
            self._storage_check = asyncio.create_task(self._run_storage_check(connection))
        await self._storage_news.wait()
        if self.link.trouble is not None:
            raise self.link.trouble

    async def _run_storage_check(self, connection: AmqpConnection) -> None:
        with contextlib.suppress(exceptions.AMQPError):  # a refusal shows that the server reads
            await try_publish(connection, self.topology.names.exchange)
        self._storage_news.set()

    def _take_in(self) -> None:
        """Publish all batches in the inbox, in one write."""
        for batch, on_over in self._inbox.take():
            self._accept(batch, on_over)
        self._pump()

    def _submit(self, batch: PublishBatch, on_over: Callable[[], object]) -> None:
        self._accept(batch, on_over)
        self._pump()

    def _accept(self, batch: PublishBatch, on_over: Callable[[], object]) -> None:
        batch.on_over = on_over
        self._batches[batch.nonce] = batch
        self.link.ask()
        self._advance(batch)

    def _recall(self, batch: PublishBatch) -> None:
        self._batches.pop(batch.nonce, None)
        batch.is_over = True
        if batch.unanswered and self._publisher is not None:  # a queue without a leader may never answer
            for token in self._publisher.abandon(lambda token: token[0] is batch):
                self._answer(token, PublishState.SENT)

    def on_open(self, connection: AmqpConnection) -> None:
        """Open the confirm channel of a new connection, and send the waiting batches."""
        self.topology.forget()
        self._splits_levels = splits_levels(connection)
        self._connection, self._alarm = connection, None
        self._abandoned = 0
        connection.watch_alarms(self._block, self._unblock)
        self._answers.on_open(connection)
        self.ledger_writer.on_open(connection)
        self._background.begin(self._open_channel(connection, 0))

    def on_refused(self, error: AccessRefused) -> None:
        """Fail all batches. Retrying does not fix a refused login."""
        for batch in tuple(self._batches.values()):
            self._fail(batch, error)

    async def _open_channel(self, connection: AmqpConnection, pause: float) -> None:
        await asyncio.sleep(pause)
        try:
            publisher = await Publisher.open(connection, self._answer, self._pump)
        except exceptions.AMQPError:
            if connection.is_open:  # otherwise the next connection opens its own channel
                self._background.begin(self._open_channel(connection, _BACKOFF.limit))
            return
        self._publisher, self._is_stale, self._opened = publisher, False, asyncio.get_running_loop().time()
        publisher.channel.watch(self._on_channel_closed)
        for batch in tuple(self._batches.values()):
            if not batch.is_recovering:
                self._advance(batch)
        self._pump()

    def _advance(self, batch: PublishBatch) -> None:
        """Queue a batch's unconfirmed messages for `_pump`, or declare its queues and try its size first."""
        if self._publisher is None or batch.is_over:
            return  # `_open_channel` advances it later
        if batch.on_recalled is not None:
            self._recall(batch)
            batch.on_recalled()
            return
        connection, largest = self._publisher.channel.connection, batch.largest_bytes
        if (limit := connection.size_limit) is not None and largest > limit:
            self._fail(batch, batch.too_large(self.link.location, limit))
            return
        # A refusal would close the shared channel, and its unconfirmed messages would be published twice.
        if not (self.topology.has(batch.queues, batch.levels) and connection.knows_size(largest)):
            self._start_recovery(batch, 0.0)
            return
        todo = deque(batch.unstored())
        batch.unanswered = len(todo)
        if not batch.envelopes:  # it has only tried a size
            self._finish(batch)
        self._ready.append((batch, todo))

    def _pump(self) -> None:
        """Publish as much as the window has room for."""
        publisher, ready = self._publisher, self._ready
        if publisher is None or not publisher.channel.is_open:
            return
        if self._is_stale:
            if not publisher.pending_count:
                self._abandoned = 0
                publisher.channel.raw.close()  # `_on_channel_closed` opens the next one
            return
        room = _WINDOW - publisher.pending_count
        envelopes: list[tuple[Envelope, tuple[PublishBatch, int]]] = []
        records: list[bytes] = []
        while ready and len(envelopes) < room and self._window_bytes < _WINDOW_BYTES:
            batch, todo = ready[0]
            if batch.is_over or not todo:
                ready.popleft()
            elif self._alarm is not None:
                break
            else:
                index = todo.popleft()
                envelope = batch.address(index, splits_levels=self._splits_levels)
                batch.states[index] = PublishState.SENT
                self._window_bytes += len(envelope.body)
                envelopes.append((envelope, (batch, index)))
                if batch.records and (record := batch.records.pop(index, None)) is not None:
                    batch.is_told = True
                    records.append(record)
                if len(envelopes) % _TURN == 0:
                    ready.rotate(-1)  # so that a large batch lets small ones pass
        if envelopes:
            publisher.publish(envelopes, self.ledger_writer.announce(records) if records else b"")
            self._watchdog.watch(publisher)

    def _answer(self, token: tuple[PublishBatch, int], state: PublishState) -> None:
        batch, index = token
        self._window_bytes -= len(batch.envelopes[index].body)
        batch.states[index] = state
        batch.unanswered -= 1
        if not batch.unanswered:
            self._end_attempt(batch)

    def _end_attempt(self, batch: PublishBatch) -> None:
        """Finish or retry a batch whose messages are all answered."""
        if batch.is_over:
            return
        if batch.is_stored:
            self._finish(batch)
            if batch.flow_records:
                self.ledger_writer.write_all(batch.flow_records)
            return
        if PublishState.RETURNED in batch.states:
            text = f"{self.link.location} has no queue for a message to one of: {', '.join(sorted(batch.queues))}."
            batch.trouble = BrokerError(text)
            # Delay levels that an older version of dibs declared have no queues for high priorities.
            if not self.topology.may_declare and not batch.use_normal_levels():
                self._fail(batch, BrokerError(f"{text} This app may not declare it (declare=False)."))
                return
            self.topology.forget(batch.queues)
            if self.topology.may_declare:
                if not self._is_stale:
                    _log.warning(_DELETED, ", ".join(sorted(batch.queues)))
                # A channel that missed a quorum queue's deletion gets no confirms from a new queue of that name.
                self._replace_channel()
        else:
            batch.trouble = BrokerBusy(
                f"{self.link.location} refused messages for now: a queue is full or has no leader."
            )
            # RabbitMQ 3.10 asks the node that led a quorum queue when the channel first published to it, dead or not.
            if asyncio.get_running_loop().time() - self._opened > _STALE.delay_after(self._abandoned + 1):
                self._replace_channel()
        self._start_recovery(batch, _next_pause(batch))

    def _replace_channel(self) -> None:
        if not self._is_stale:
            self._is_stale = True
            asyncio.get_running_loop().call_later(_LAST_ANSWERS, self._give_up, self._publisher)

    def _give_up(self, publisher: Publisher[tuple[PublishBatch, int]] | None) -> None:
        """Replace a stale channel without its last answers: a queue without a leader gives none, and others wait."""
        if publisher is not None and publisher is self._publisher and publisher.channel.is_open:
            self._abandoned += 1  # each replacement can duplicate messages, so the next one waits longer
            publisher.channel.raw.close()

    def _on_silent(self, publisher: Publisher[tuple[PublishBatch, int]]) -> None:
        """Stop publishing, so that healthy queues answer their last messages and get no duplicates."""
        if self._alarm is None:
            self._replace_channel()
            self._pump()
            asyncio.get_running_loop().call_later(_LAST_ANSWERS_IN_SILENCE, self._reconnect, publisher)

    def _reconnect(self, publisher: Publisher[tuple[PublishBatch, int]]) -> None:
        """Drop the connection if the channel is still there. The server stops reading behind a stuck channel."""
        if publisher is self._publisher and self._alarm is None:
            publisher.channel.connection.abort("The server stopped confirming messages")

    def _start_recovery(self, batch: PublishBatch, pause: float) -> None:
        batch.is_recovering = True  # so that a new channel leaves it to the task
        self._background.begin(self._recover(batch, pause))

    async def _recover(self, batch: PublishBatch, pause: float) -> None:
        """Wait, declare a batch's queues, and publish it."""
        try:
            await asyncio.sleep(pause)
            publisher = self._publisher
            if publisher is not None and not batch.is_over:
                await self.topology.ensure(publisher.channel.connection, batch.queues, batch.levels)
                await try_size(publisher.channel.connection, self.topology.names.exchange, batch.largest_bytes)
        except (exceptions.AMQPError, DibsError) as error:
            doing = f"declaring {', '.join(sorted(batch.queues))}"
            trouble = error if isinstance(error, DibsError) else errors.from_channel(error, self.link.location, doing)
            if not isinstance(trouble, BrokerUnavailable):
                self._fail(batch, trouble)
                return
            batch.trouble = trouble
            await asyncio.sleep(_next_pause(batch))
        finally:
            batch.is_recovering = False
        self._advance(batch)
        self._pump()

    def _on_channel_closed(self, reason: BaseException) -> None:
        """Mark the unanswered messages for a retry, and open another channel if the connection is alive."""
        publisher, self._publisher = self._publisher, None
        if publisher is None:
            return
        text, code = errors.text_of(reason), errors.code_of(reason)
        limit = errors.size_limit_of(reason)
        hit: set[PublishBatch] = set()
        for batch, index in publisher.abandon():
            envelope = batch.envelopes[index]
            is_refused = code in {errors.ACCESS_REFUSED, errors.NOT_FOUND} and errors.is_about(
                text, envelope.exchange
            )
            if is_refused or (limit is not None and len(envelope.body) > limit):
                hit.add(batch)  # certainly not stored: the server refused this publish
            else:
                batch.doubtful.add(index)
            batch.states[index] = PublishState.WAITING
        self._ready.clear()
        self._window_bytes = 0
        for batch in hit:
            self._on_hit(batch, code, reason)
        if publisher.channel.connection.is_open:
            if code:  # otherwise dibs closed it
                self.topology.forget()
            self._background.begin(self._open_channel(publisher.channel.connection, _BACKOFF.first if code else 0.0))

    def _on_hit(self, batch: PublishBatch, code: int, reason: BaseException) -> None:
        if code == errors.PRECONDITION_FAILED:
            self._fail(batch, MessageTooLarge(f"{self.link.location}: {errors.text_of(reason)}."))
        elif code == errors.ACCESS_REFUSED or not self.topology.may_declare:
            self._fail(batch, errors.from_channel(reason, self.link.location, "publishing"))

    def _fail(self, batch: PublishBatch, error: DibsError) -> None:
        batch.error = error
        self._withdraw(batch)
        self._finish(batch)

    def _withdraw(self, batch: PublishBatch) -> None:
        """Retract the ledger entries of jobs that were not stored."""
        if batch.is_told and (ids := batch.certainly_not_stored()):
            self.ledger_writer.withdraw(ids, min(batch.queues))

    def _finish(self, batch: PublishBatch) -> None:
        batch.on_over()  # first, because the caller is waiting
        self._recall(batch)

    def _block(self, reason: str) -> None:
        self._alarm = BrokerBusy(
            f"{self.link.location} blocks publishing: it is {reason}. Publishing resumes once you free some."
        )
        self._storage_news.set()
        self.ledger_writer.block()

    def _unblock(self) -> None:
        self._alarm = None
        self.ledger_writer.unblock()
        self._pump()

    def _time_out(self, batch: PublishBatch, recalled: threading.Event) -> None:
        self._take_in()  # an interrupted caller may not have woken this thread, and others rely on it
        self._withdraw(batch)
        self._recall(batch)
        recalled.set()


def _next_pause(batch: PublishBatch) -> float:
    batch.failures += 1
    return _BACKOFF.delay_after(batch.failures)


class BatchInbox:
    """The batches that the I/O thread has not taken yet. Concurrent callers share one wake-up and one write."""

    def __init__(self, tell: Callable[[], None]) -> None:
        """`tell` makes the I/O thread call `take`. It raises a DibsError if that thread has ended."""
        self._tell = tell
        self._batches: deque[tuple[PublishBatch, Callable[[], object]]] = deque()
        self._told_by: int | None = None

    def put(self, batch: PublishBatch, on_over: Callable[[], object]) -> None:
        """Add a batch and its completion callback. Thread-safe. Raises a DibsError if the I/O thread has ended."""
        self._batches.append((batch, on_over))
        thread = threading.get_ident()
        # Another thread's call covers this batch. A signal handler may have interrupted this thread before its call.
        if self._told_by is None or self._told_by == thread:
            self._told_by = thread
            try:
                self._tell()
            except DibsError as error:
                self.refuse(error)
                raise

    def refuse(self, error: DibsError) -> None:
        """Fail all batches, because the I/O thread has ended."""
        for batch, on_over in self.take():
            batch.error = error
            on_over()

    def take(self) -> Iterator[tuple[PublishBatch, Callable[[], object]]]:
        """Remove and yield all batches."""
        self._told_by = None  # first, so that a later `put` wakes the thread again
        while self._batches:
            yield self._batches.popleft()
