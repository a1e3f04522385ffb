"""Writes outcomes to the ledger in batches, before their deliveries are acknowledged.

A record costs the same for one outcome as for a hundred, so outcomes accumulate while a record is in flight. Runs on
the consumer's I/O thread.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable, Sequence

from dibs.brokers.rabbitmq.amqp.background import threadsafe_callback
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Settled
from dibs.brokers.rabbitmq.ledger.notifications import Notification
from dibs.brokers.rabbitmq.ledger.writer import LedgerRecord
from dibs.brokers.rabbitmq.queues.consumer.held import HeldMessage
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.errors import DibsError

_log = logging.getLogger("dibs.rabbitmq")

#: Longest message to the ledger, unless one entry alone is longer.
_RECORD_BYTES = 256 * 1024
#: No further record is sent while this many bytes of results are in flight. The writer drops what exceeds its buffer.
_FLIGHT_BYTES = 4 * 1024 * 1024
#: Seconds between records, and the share of held messages whose outcomes are written without that pause.
_SPACING, _URGENT = 0.005, 0.25
#: Seconds after which deliveries are acknowledged without their record's confirm.
_TIMEOUT = 5.0
#: The same while the producer has no connection. Its login may take longer than the consumer's, or fail for longer.
_LOGIN_TIMEOUT = 60.0


class OutcomeBatcher:
    """Batches the outcomes of one consumer."""

    #: The producer that has the records in flight.
    _writer: RabbitProducer

    def __init__(
        self,
        producer: Callable[[], RabbitProducer],
        on_recorded: Callable[[Sequence[HeldMessage]], None],
        count_held: Callable[[], int],
    ) -> None:
        """`on_recorded` gets the messages to acknowledge. `count_held` counts all unacknowledged messages."""
        self._producer = producer
        self._on_recorded = on_recorded
        self._count_held = count_held
        #: The timer and the earliest time for the next record that is not urgent.
        self._timer: asyncio.TimerHandle | None = None
        self._next = 0.0
        self._is_finishing = False
        #: Unsent outcomes, in order.
        self._pending: dict[HeldMessage, None] = {}
        #: The outcomes of the records in flight, and when those were sent.
        self._underway: dict[HeldMessage, None] = {}
        self._sent = 0.0
        #: It outlives a confirm, because a timer for each record would add ten calls to a job.
        self._watchdog: asyncio.TimerHandle | None = None
        #: The last record timed out. No confirm is awaited until one arrives.
        self._is_stuck = False
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def add(self, holds: Iterable[HeldMessage]) -> None:
        """Record the outcomes of these messages, except those already in flight."""
        underway = self._underway
        for hold in holds:
            if hold not in underway:
                self._pending[hold] = None
        self._is_idle.clear()
        self._send_if_due()

    def suspend(self, hold: HeldMessage) -> None:
        """Hold back the outcome of a lost message until its redelivery. Another worker may have it."""
        self._pending.pop(hold, None)

    async def finish(self) -> None:
        """Write all outcomes now, and wait for them."""
        self._is_finishing = True
        self._send_if_due()
        await self._is_idle.wait()

    def _send_if_due(self) -> None:
        """Send the pending outcomes if they are due."""
        if self._underway:
            return
        if not self._pending:
            self._is_idle.set()
            return
        now = asyncio.get_running_loop().time()
        if now >= self._next or self._is_finishing or len(self._pending) >= _URGENT * self._count_held():
            self._sent, self._next = now, now + _SPACING
            self._flush()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_at(self._next, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._send_if_due()

    def _flush(self) -> None:
        producer = self._writer = self._producer()
        self._underway, self._pending = _take_flight(self._pending)
        if self._watchdog is None:  # always while it is stuck
            self._watch(0.0 if self._is_stuck else _TIMEOUT)
        for holds, body in _split(list(self._underway)):
            producer.write_record(LedgerRecord(body, threadsafe_callback(self._on_over, holds), _answers_of(holds)))

    def _on_over(self, holds: Sequence[HeldMessage]) -> None:
        self._is_stuck = False
        if holds[0] in self._underway:
            self._let_go(holds)

    def _watch(self, delay: float) -> None:
        self._watchdog = asyncio.get_running_loop().call_later(delay, self._check_timeout)

    def _check_timeout(self) -> None:
        self._watchdog = None
        if not self._underway:
            return
        if not self._is_stuck:
            waited = asyncio.get_running_loop().time() - self._sent
            if waited < _TIMEOUT:
                self._watch(_TIMEOUT - waited)
                return
            link = self._writer.link
            if link.trouble is not None and waited < _LOGIN_TIMEOUT:
                with contextlib.suppress(DibsError):  # a closed link is not worth waiting for
                    link.post(link.ask)
                    self._watch(_TIMEOUT)
                    return
            self._is_stuck = True
            _log.warning(
                "The ledger has not confirmed outcomes for %.0f s; jobs are acknowledged without it.",
                waited,
            )
        self._let_go(list(self._underway))

    def _let_go(self, holds: Sequence[HeldMessage]) -> None:
        for hold in holds:
            self._underway.pop(hold, None)
            hold.entry = None
        self._on_recorded(holds)
        self._send_if_due()


def _take_flight(pending: dict[HeldMessage, None]) -> tuple[dict[HeldMessage, None], dict[HeldMessage, None]]:
    """Return the outcomes to send now, and those that must wait for their confirms."""
    size = 0
    for count, hold in enumerate(pending):
        if size > _FLIGHT_BYTES:
            holds = list(pending)
            return dict.fromkeys(holds[:count]), dict.fromkeys(holds[count:])
        if hold.entry is not None and hold.entry.result is not None:
            size += len(hold.entry.result) + len(hold.entry.fixes)
    return pending, {}


def _split(holds: list[HeldMessage]) -> Iterable[tuple[list[HeldMessage], bytes]]:
    """Split outcomes into record bodies within the size limit."""
    body = entries.encode([hold.entry for hold in holds if hold.entry is not None])
    if len(body) <= _RECORD_BYTES or len(holds) == 1:
        yield holds, body
        return
    half = len(holds) // 2
    yield from _split(holds[:half])
    yield from _split(holds[half:])


def _answers_of(holds: Sequence[HeldMessage]) -> list[Notification]:
    """Return one notification per reply queue with the final outcomes that it waits for."""
    waited: dict[str, list[Settled]] = {}
    for hold in holds:
        if hold.reply_to is not None and hold.entry is not None and hold.entry.is_final:
            waited.setdefault(hold.reply_to, []).append(hold.entry)
    return [Notification(queue, entries.encode(ended)) for queue, ended in waited.items()]
