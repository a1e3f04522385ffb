"""Hands messages over: pipelined, each one confirmed, returned or refused by the server, and mended where it can be.

Declaring and trying again what came back, waiting and trying again what was refused, sending again what a lost
connection left open: all of it goes on on the I/O thread, until the caller gives up waiting.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence

from pika import exceptions

from dibs.brokers.rabbitmq.amqp import errors as faults
from dibs.brokers.rabbitmq.amqp.background import Chores
from dibs.brokers.rabbitmq.amqp.channel import Letter
from dibs.brokers.rabbitmq.amqp.connection import Connection
from dibs.brokers.rabbitmq.amqp.link import Link
from dibs.brokers.rabbitmq.amqp.publisher import Publisher, PublishState
from dibs.brokers.rabbitmq.ledger import control, entries
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.brokers.rabbitmq.ledger.journal import Journal, Record
from dibs.brokers.rabbitmq.ledger.notifications import Answer, Answers
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.brokers.rabbitmq.queues.batch import Flight
from dibs.brokers.rabbitmq.queues.inbox import Inbox
from dibs.brokers.rabbitmq.queues.topology import Topology, splits_levels
from dibs.errors import AccessRefused, BrokerBusy, BrokerError, BrokerUnavailable, DibsError, MessageTooLarge
from dibs.model.backoff import Backoff
from dibs.model.url import Address
from dibs.process.closing import close_at_exit

#: How many messages, and how many bytes of bodies, may be on their way unconfirmed.
_WINDOW, _WINDOW_BYTES = 2000, 16 * 1024 * 1024
#: How many messages of a flight are published before it is the next one's turn.
_TURN = 100
#: The pause before a failed batch is published again.
_BACKOFF = Backoff(first=0.05, limit=2.0)
#: The age from which a channel is replaced after a refusal, which may be the channel's fault.
_STALE = Backoff(first=1.0, factor=10.0, limit=30.0, jitter=False)
#: Seconds that all wait for the last answers on such a channel.
_LAST_ANSWERS = 10.0
#: How long the I/O thread may take to say what became of a flight that the caller gives up.
_RECALL_TIMEOUT = 1.0
#: How long who closes, or asks the ledger, waits for it to have what was written to it.
_JOURNAL_TIMEOUT = 2.0


class Producer:
    """The publishing side of a broker: one link, one channel in confirm mode, shared by all threads."""

    def __init__(self, address: Address, topology: Topology, streams: Streams) -> None:
        self.topology = topology
        self._streams = streams
        #: What is said to those who wait for outcomes, and what goes to the ledger.
        self._answers = Answers(topology.names.reply)
        self.journal = Journal(streams, self._answers)
        #: Flights that are not over, by their nonce.
        self._flights: dict[str, Flight] = {}
        self._ready: deque[tuple[Flight, deque[int]]] = deque()
        #: Its tokens are a batch and an index into it.
        self._publisher: Publisher[tuple[Flight, int]] | None = None
        #: Whether to replace the channel once all its messages are answered, and when it was opened.
        self._is_stale, self._opened = False, 0.0
        #: How many channels in a row were closed with answers missing.
        self._abandoned = 0
        #: Why the server takes nothing now; None: it does.
        self._alarm: BrokerBusy | None = None
        self._window_bytes = 0
        self._splits_levels = False
        self._chores = Chores()
        #: The largest body that the server takes, once it has said so.
        self.body_bytes: int | None = None
        self.link = Link(
            address, "publisher", on_open=self.on_open, on_lost=self._on_channel_closed, on_refused=self.on_refused
        )
        self._inbox = Inbox(self.link.waker(self._take_in))
        close_at_exit(self)  # before the link's own, which would not wait for the ledger

    def hand_over(self, flight: Flight, timeout: float) -> None:
        """Publish a flight, and wait until all of it is stored.

        Raises:
            BrokerError: what the contract of `Broker.send` says.
        """
        self.link.check_thread()
        landed = threading.Lock()  # an Event takes three locks, and wakes its thread to wait for one of them
        landed.acquire()
        has_landed = False
        try:
            self._inbox.put(flight, landed.release)
            has_landed = self.link.block(landed.acquire, timeout)
        finally:
            if not has_landed:  # the time is up, or something like Ctrl-C has ended the wait
                self.link.post(self._time_out, flight, recalled := threading.Event())
                self.link.block(recalled.wait, _RECALL_TIMEOUT)
        if not flight.is_stored:
            raise flight.failure(self.link.location, timeout, self.link.trouble or self._alarm)

    def submit(self, flight: Flight, on_over: Callable[[], object]) -> None:
        """Start publishing a batch. The I/O thread calls `on_over` when it is stored or has failed for good."""
        self.link.post(self._submit, flight, on_over)

    def recall(self, flight: Flight) -> None:
        """Stop publishing a batch. Messages that were already sent may still be stored."""
        with contextlib.suppress(DibsError):  # a closed producer publishes nothing anyway
            self.link.post(self._recall, flight)

    def recall_unsent(self, flight: Flight, on_recalled: Callable[[], None]) -> None:
        """Recall a batch and call `on_recalled`, unless the batch has ended or waits for a confirm."""

        def recall() -> None:
            if not flight.is_over and PublishState.SENT not in flight.states:
                self._recall(flight)
                on_recalled()

        self.link.post(recall)

    def write_entries(self, written: Sequence[Entry]) -> None:
        """Write entries to the ledger, without waiting."""
        self.write_record(Record(entries.encode(written)))

    def write_record(self, record: Record) -> None:
        """Write a record to the ledger, without waiting."""
        self.link.post(self.journal.write, record)

    def notify(self, answer: Answer) -> None:
        """Send a message to a reply queue, without waiting."""
        self.link.post(self._answers.send, [answer])

    def order(self, wanted: Sequence[Entry], timeout: float, doing: str) -> None:
        """Store entries for all workers to heed, trying again while connections are lost: they do no harm twice.

        Raises:
            BrokerUnavailable, BrokerBusy: not within `timeout` seconds; they may be stored.
            LedgerUnavailable: there is no stream for them.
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

    def tell_ledger(self) -> None:
        """Have the ledger know what was handed over until now, if it takes it within some moments."""
        if self.link.is_alive and self.link.trouble is None and self._alarm is None:
            is_told = threading.Event()
            with contextlib.suppress(DibsError):  # closed before
                self.link.post(self.journal.call_when_told, is_told.set)
                self.link.block(is_told.wait, _JOURNAL_TIMEOUT)

    def close(self) -> None:
        """Close the connection, when the ledger has what it is to have. Who still waits for a confirm is told."""
        self.tell_ledger()
        self.link.close()
        closed = BrokerUnavailable(f"The connection to {self.link.location} was closed meanwhile.")
        self._inbox.refuse(closed)
        for flight in tuple(self._flights.values()):  # the I/O thread has ended
            flight.error = closed
            self._finish(flight)

    # What follows runs on the I/O thread.

    def _take_in(self) -> None:
        """Begin to hand over all that other threads have for us by now, in one write."""
        for flight, on_over in self._inbox.take():
            self._accept(flight, on_over)
        self._pump()

    def _submit(self, flight: Flight, on_over: Callable[[], object]) -> None:
        self._accept(flight, on_over)
        self._pump()

    def _accept(self, flight: Flight, on_over: Callable[[], object]) -> None:
        flight.on_over = on_over
        largest = max(len(letter.body) for letter in flight.letters)
        if self.body_bytes is not None and largest > self.body_bytes:  # it would cost all others their channel
            text = f"{self.link.location} takes at most {self.body_bytes} bytes; a message has {largest}."
            self._fail(flight, MessageTooLarge(text))
            return
        self._flights[flight.nonce] = flight
        self.link.ask()
        self._advance(flight)

    def _recall(self, flight: Flight) -> None:
        self._flights.pop(flight.nonce, None)
        flight.is_over = True
        if flight.unanswered and self._publisher is not None:  # a queue without a leader may never answer
            for token in self._publisher.abandon(lambda token: token[0] is flight):
                self._answer(token, PublishState.SENT)

    def on_open(self, connection: Connection) -> None:
        """Open the confirm channel of a new connection, and send what waits."""
        self.topology.forget()
        self._splits_levels = splits_levels(connection)
        self.body_bytes = self._alarm = None
        self._abandoned = 0
        connection.watch_alarms(self._block, self._unblock)
        self._answers.on_open(connection)
        self.journal.on_open(connection)
        self._chores.begin(self._open_channel(connection, 0))

    def on_refused(self, error: AccessRefused) -> None:
        """Fail all that waits: no patience mends a wrong password."""
        for flight in tuple(self._flights.values()):
            self._fail(flight, error)

    async def _open_channel(self, connection: Connection, pause: float) -> None:
        await asyncio.sleep(pause)
        try:
            publisher = await Publisher.open(connection, self._answer, self._pump)
        except exceptions.AMQPError:
            if connection.is_open:  # else the next one opens its own
                self._chores.begin(self._open_channel(connection, _BACKOFF.limit))
            return
        self._publisher, self._is_stale, self._opened = publisher, False, asyncio.get_running_loop().time()
        publisher.channel.watch(self._on_channel_closed)
        for flight in tuple(self._flights.values()):
            if not flight.is_mended:
                self._advance(flight)
        self._pump()

    def _advance(self, flight: Flight) -> None:
        """Have what of a flight is not stored sent by the next `_pump`; declare first what it needs."""
        if self._publisher is None or flight.is_over:
            return  # `_open_channel` comes back to it
        if not self.topology.has(flight.queues, flight.levels):
            self._begin_to_mend(flight, 0.0)
            return
        todo = deque(flight.unstored())
        flight.unanswered = len(todo)
        self._ready.append((flight, todo))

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
        letters: list[tuple[Letter, tuple[Flight, int]]] = []
        records: list[bytes] = []
        while ready and len(letters) < room and self._window_bytes < _WINDOW_BYTES:
            flight, todo = ready[0]
            if flight.is_over or not todo:
                ready.popleft()
            elif self._alarm is not None:
                break
            else:
                index = todo.popleft()
                letter = flight.address(index, splits_levels=self._splits_levels)
                flight.states[index] = PublishState.SENT
                self._window_bytes += len(letter.body)
                letters.append((letter, (flight, index)))
                if flight.records and (record := flight.records.pop(index, None)) is not None:
                    flight.is_told = True
                    records.append(record)
                if len(letters) % _TURN == 0:
                    ready.rotate(-1)  # so that a large flight lets small ones pass
        if letters:
            publisher.publish(letters, self.journal.announce(records) if records else b"")

    def _answer(self, token: tuple[Flight, int], state: PublishState) -> None:
        flight, index = token
        self._window_bytes -= len(flight.letters[index].body)
        flight.states[index] = state
        flight.unanswered -= 1
        if not flight.unanswered:
            self._land(flight)

    def _land(self, flight: Flight) -> None:
        """End a round in which each letter was answered for."""
        if flight.is_over:
            return
        if flight.is_stored:
            self._finish(flight)
            return
        if PublishState.RETURNED in flight.states:
            text = f"{self.link.location} has no queue for a message to one of: {', '.join(sorted(flight.queues))}."
            flight.trouble = BrokerError(text)
            # Delay levels that an older version of dibs declared have no queues for high priorities.
            if not self.topology.may_declare and not flight.use_normal_levels():
                self._fail(flight, BrokerError(f"{text} This user may not make it (declare=False)."))
                return
            self.topology.forget(flight.queues)
            if self.topology.may_declare:
                # A channel that missed a quorum queue's deletion gets no confirms from a new queue of that name.
                self._replace_channel()
        else:
            flight.trouble = BrokerBusy(
                f"{self.link.location} refused messages for now: a queue is full or has no leader."
            )
            # RabbitMQ 3.10 asks the node that led a quorum queue when the channel first published to it, dead or not.
            if asyncio.get_running_loop().time() - self._opened > _STALE.delay_after(self._abandoned + 1):
                self._replace_channel()
        self._begin_to_mend(flight, _next_pause(flight))

    def _replace_channel(self) -> None:
        if not self._is_stale:
            self._is_stale = True
            asyncio.get_running_loop().call_later(_LAST_ANSWERS, self._give_up, self._publisher)

    def _give_up(self, publisher: Publisher[tuple[Flight, int]] | None) -> None:
        """Replace a stale channel without its last answers: a queue without a leader gives none, and others wait."""
        if publisher is not None and publisher is self._publisher and publisher.channel.is_open:
            self._abandoned += 1  # what is sent again may be there twice
            publisher.channel.raw.close()

    def _begin_to_mend(self, flight: Flight, pause: float) -> None:
        flight.is_mended = True  # so that a new channel leaves it to the task
        self._chores.begin(self._mend(flight, pause))

    async def _mend(self, flight: Flight, pause: float) -> None:
        """Wait, declare what a flight needs, and send it."""
        try:
            await asyncio.sleep(pause)
            publisher = self._publisher
            if publisher is not None and not flight.is_over:
                await self.topology.ensure(publisher.channel.connection, flight.queues, flight.levels)
        except (exceptions.AMQPError, DibsError) as error:
            doing = f"declaring {', '.join(sorted(flight.queues))}"
            trouble = error if isinstance(error, DibsError) else faults.from_channel(error, self.link.location, doing)
            if not isinstance(trouble, BrokerUnavailable):
                self._fail(flight, trouble)
                return
            flight.trouble = trouble
            await asyncio.sleep(_next_pause(flight))
        finally:
            flight.is_mended = False
        self._advance(flight)
        self._pump()

    def _on_channel_closed(self, reason: BaseException) -> None:
        """Take back what is unanswered, and open the next channel if the connection lives."""
        publisher, self._publisher = self._publisher, None
        if publisher is None:
            return
        text, code = faults.text_of(reason), faults.code_of(reason)
        limit = faults.size_limit_of(reason)
        if limit is not None:
            self.body_bytes = limit
        hit: set[Flight] = set()
        for flight, index in publisher.abandon():
            letter = flight.letters[index]
            is_refused = code in {faults.ACCESS_REFUSED, faults.NOT_FOUND} and f"'{letter.exchange}'" in text
            if is_refused or (limit is not None and len(letter.body) > limit):
                hit.add(flight)  # not stored, and in no doubt: the server refused this very publish
            else:
                flight.doubtful.add(index)
            flight.states[index] = PublishState.WAITING
        self._ready.clear()
        self._window_bytes = 0
        for flight in hit:
            self._on_hit(flight, code, reason)
        if publisher.channel.connection.is_open:
            if code:  # else it was closed by us
                self.topology.forget()
            self._chores.begin(self._open_channel(publisher.channel.connection, _BACKOFF.first if code else 0.0))

    def _on_hit(self, flight: Flight, code: int, reason: BaseException) -> None:
        if code == faults.PRECONDITION_FAILED:
            self._fail(flight, MessageTooLarge(f"{self.link.location}: {faults.text_of(reason)}."))
        elif code == faults.ACCESS_REFUSED or not self.topology.may_declare:
            self._fail(flight, faults.from_channel(reason, self.link.location, "publishing"))

    def _fail(self, flight: Flight, error: DibsError) -> None:
        flight.error = error
        self._withdraw(flight)
        self._finish(flight)

    def _withdraw(self, flight: Flight) -> None:
        """Tell the ledger of what it was told is waiting, and is not: its record went out along with it."""
        if flight.is_told and (ids := flight.certainly_not_stored()):
            self.journal.withdraw(ids, min(flight.queues))

    def _finish(self, flight: Flight) -> None:
        flight.on_over()  # first: somebody waits for it
        self._recall(flight)

    def _block(self, reason: str) -> None:
        self._alarm = BrokerBusy(
            f"{self.link.location} takes no messages: it is {reason}. Free some of it; all goes on by itself then."
        )
        self.journal.block()

    def _unblock(self) -> None:
        self._alarm = None
        self.journal.unblock()
        self._pump()

    def _time_out(self, flight: Flight, recalled: threading.Event) -> None:
        self._take_in()  # who was interrupted may not have told of it, and others count on that
        self._withdraw(flight)
        self._recall(flight)
        recalled.set()


def _next_pause(flight: Flight) -> float:
    flight.failures += 1
    return _BACKOFF.delay_after(flight.failures)
