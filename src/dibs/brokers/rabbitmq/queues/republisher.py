"""Outcomes that are published before their delivery is let go of (P2): retries, dead letters, returns of suspects.

All of it on the consumer's I/O thread, save what the producer's calls.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from dibs.brokers.rabbitmq.amqp.background import come_back
from dibs.brokers.rabbitmq.queues.batch import Flight
from dibs.brokers.rabbitmq.queues.held import Hold
from dibs.brokers.rabbitmq.queues.producer import Producer
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.model.backoff import Backoff

_log = logging.getLogger("dibs.rabbitmq")

#: The pause before a refused message is published again.
_BACKOFF = Backoff(first=1.0, limit=60.0, jitter=False)
#: Seconds that an optional record may wait to be published, as in an alarm or while its queue is full.
_PATIENCE = 2.0


class Records:
    """Those of one consumer."""

    def __init__(
        self,
        names: Names,
        producer: Callable[[], Producer],
        on_stored: Callable[[Hold], None],
        on_skipped: Callable[[Hold], None],
    ) -> None:
        self._names = names
        self._producer = producer
        self._on_stored = on_stored
        #: Is called for an optional record that cannot be published.
        self._on_skipped = on_skipped
        #: In hand, and not let go of before their record is stored.
        self._waiting: set[Hold] = set()
        #: Those of them that were refused, with how often.
        self._refused: dict[Hold, int] = {}
        #: With the producer.
        self._underway: dict[Hold, tuple[Producer, Flight]] = {}
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def begin(self, hold: Hold) -> None:
        """Have the record of what is in hand stored; `on_stored` is called behind it."""
        if hold not in self._waiting:  # else it is being seen to, and only its hold was renewed
            self._waiting.add(hold)
            self._submit(hold)

    def _submit(self, hold: Hold) -> None:
        self._is_idle.clear()
        if hold in self._underway or hold.record is None:
            return  # it was sent before its channel was lost, and the answer is still to come
        producer, flight = self._producer(), hold.record.flight(self._names)
        self._underway[hold] = producer, flight
        producer.submit(flight, come_back(self._on_over, hold))
        if hold.record.is_optional:
            asyncio.get_running_loop().call_later(_PATIENCE, self._recall_overdue, hold)

    def _recall_overdue(self, hold: Hold) -> None:
        if hold in self._underway:
            producer, flight = self._underway[hold]
            producer.recall_unsent(flight, come_back(self._on_over, hold))
            asyncio.get_running_loop().call_later(_PATIENCE, self._recall_overdue, hold)

    def suspend(self, hold: Hold) -> None:
        """Store nothing of what is lost until it comes again: others may have it by then.

        What was sent and not answered goes on: whether it is stored can't be known otherwise.
        """
        self._done_waiting(hold)
        if hold in self._underway:
            producer, flight = self._underway[hold]
            producer.recall_unsent(flight, come_back(self._on_recalled, hold))

    async def finish(self) -> None:
        """Wait until all is stored, save what is refused again and again."""
        while not self._is_idle.is_set():  # a confirm may begin the next follow-up
            await self._is_idle.wait()

    def give_up(self) -> None:
        """Store nothing more. What was sent may still be stored."""
        underway, self._underway = self._underway, {}
        self._waiting.clear()
        self._refused.clear()
        for producer, flight in underway.values():
            producer.recall(flight)

    def _on_over(self, hold: Hold) -> None:
        if hold not in self._underway:
            return  # given up
        _, flight = self._underway.pop(hold)
        if flight.is_stored:
            hold.record = None
            self._done_waiting(hold)
            self._on_stored(hold)
        elif hold in self._waiting and hold.record is not None and hold.record.is_optional:
            self._done_waiting(hold)
            self._on_skipped(hold)
        elif hold in self._waiting:
            self._on_refused(hold, flight)

    def _on_refused(self, hold: Hold, flight: Flight) -> None:
        self._refused[hold] = self._refused.get(hold, 0) + 1
        pause = _BACKOFF.delay_after(self._refused[hold])
        job, queues = flight.letters[0].id, ", ".join(flight.queues)
        text = "An outcome can't be stored; trying again in %.0f s. job=%s queue=%s error=%s"
        _log.error(text, pause, job, queues, flight.error)
        self._look_if_idle()
        asyncio.get_running_loop().call_later(pause, self._again, hold)

    def _on_recalled(self, hold: Hold) -> None:
        self._underway.pop(hold, None)
        self._again(hold)  # it may have come back meanwhile

    def _again(self, hold: Hold) -> None:
        if hold in self._waiting:
            self._submit(hold)

    def _done_waiting(self, hold: Hold) -> None:
        self._waiting.discard(hold)
        self._refused.pop(hold, None)
        self._look_if_idle()

    def _look_if_idle(self) -> None:
        if len(self._refused) == len(self._waiting):
            self._is_idle.set()
