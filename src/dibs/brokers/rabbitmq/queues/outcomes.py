"""Outcomes on their way to the ledger: in batches, and their deliveries are let go of behind the record (P2).

A record costs the same for one outcome and for a hundred. So while one is underway what ends piles up into the next,
and the next one does not follow at once unless the server waits for these to give us more. On the consumer's I/O
thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence

from dibs.brokers.rabbitmq.amqp.background import come_back
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Ended
from dibs.brokers.rabbitmq.ledger.journal import Record
from dibs.brokers.rabbitmq.ledger.notifications import Answer
from dibs.brokers.rabbitmq.queues.held import Hold
from dibs.brokers.rabbitmq.queues.producer import Producer

_log = logging.getLogger("dibs.rabbitmq")

#: Longest message to the ledger, unless one entry alone is longer.
_RECORD_BYTES = 256 * 1024
#: Seconds from one record to the next, unless so large a part of what is held has ended.
_SPACING, _URGENT = 0.005, 0.25
#: Seconds that a record may take before deliveries are let go of without it.
_PATIENCE = 5.0


class Outcomes:
    """Those of one consumer."""

    def __init__(
        self,
        producer: Callable[[], Producer],
        on_recorded: Callable[[Sequence[Hold]], None],
        count_held: Callable[[], int],
    ) -> None:
        """Begin with nothing.

        Args:
            producer: writes the records.
            on_recorded: is called with what is recorded, or is let go of without that.
            count_held: tells how many messages the server waits for.
        """
        self._producer = producer
        self._on_recorded = on_recorded
        self._count_held = count_held
        #: Sends what has ended, after a moment; and the time before which nothing is sent that is not urgent.
        self._timer: asyncio.TimerHandle | None = None
        self._next = 0.0
        self._is_finishing = False
        #: What has ended and was not sent yet, in order.
        self._pending: dict[Hold, None] = {}
        self._underway: set[Hold] = set()
        #: How many messages are underway.
        self._count = 0
        #: The last record took too long: nobody waits for one, until one is stored.
        self._is_stuck = False
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def add(self, holds: Iterable[Hold]) -> None:
        """Have what came of these recorded; `on_recorded` is called behind it. What is underway already waits on."""
        underway = self._underway
        for hold in holds:
            if hold not in underway:
                self._pending[hold] = None
        self._is_idle.clear()
        self._look()

    def suspend(self, hold: Hold) -> None:
        """Record nothing of what is lost until it comes again: others may have it by then."""
        self._pending.pop(hold, None)

    async def finish(self) -> None:
        """Wait until all is recorded, without any more delay."""
        self._is_finishing = True
        self._look()
        await self._is_idle.wait()

    def _look(self) -> None:
        """Send what has ended, if it is time for that."""
        if self._count:
            return
        if not self._pending:
            self._is_idle.set()
            return
        now = asyncio.get_running_loop().time()
        is_urgent = self._is_finishing or len(self._pending) >= _URGENT * self._count_held()
        if is_urgent or now >= self._next:
            self._next = now + _SPACING
            self._flush()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_at(self._next, self._look_now)

    def _look_now(self) -> None:
        self._timer = None
        self._look()

    def _flush(self) -> None:
        holds = list(self._pending)
        self._pending.clear()
        producer = self._producer()
        for part, body in _split(holds):
            self._send(producer, part, body)

    def _send(self, producer: Producer, holds: Sequence[Hold], body: bytes) -> None:
        self._count += 1
        self._underway.update(holds)
        loop = asyncio.get_running_loop()
        timer = loop.call_later(0.0 if self._is_stuck else _PATIENCE, self._lose_patience, holds)
        record = Record(body, come_back(self._on_over, holds, timer), _answers_of(holds))
        producer.write_record(record)

    def _on_over(self, holds: Sequence[Hold], timer: asyncio.TimerHandle) -> None:
        timer.cancel()
        self._is_stuck = False
        if holds[0] in self._underway:
            self._let_go(holds)

    def _lose_patience(self, holds: Sequence[Hold]) -> None:
        if not self._is_stuck:
            self._is_stuck = True
            _log.warning(
                "The ledger has not confirmed what came of jobs for %.0f s; they are let go of without it.",
                _PATIENCE,
            )
        self._let_go(holds)

    def _let_go(self, holds: Sequence[Hold]) -> None:
        self._count -= 1
        self._underway.difference_update(holds)
        for hold in holds:
            hold.entry = None
        self._on_recorded(holds)
        self._look()


def _split(holds: list[Hold]) -> Iterable[tuple[list[Hold], bytes]]:
    """Yield these outcomes as bodies of records, none of them longer than it must be."""
    body = entries.encode([hold.entry for hold in holds if hold.entry is not None])
    if len(body) <= _RECORD_BYTES or len(holds) == 1:
        yield holds, body
        return
    half = len(holds) // 2
    yield from _split(holds[:half])
    yield from _split(holds[half:])


def _answers_of(holds: Sequence[Hold]) -> list[Answer]:
    """Return what is said to the processes that wait for these, as far as they are over: one message to each."""
    waited: dict[str, list[Ended]] = {}
    for hold in holds:
        if hold.reply_to is not None and hold.entry is not None and hold.entry.is_final:
            waited.setdefault(hold.reply_to, []).append(hold.entry)
    return [Answer(queue, entries.encode(ended)) for queue, ended in waited.items()]
