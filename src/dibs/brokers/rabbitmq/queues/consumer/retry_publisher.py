"""Publishes retries, dead letters and copies before their deliveries are acknowledged.

Runs on the consumer's I/O thread, and publishes through the producer.
"""

import asyncio
import logging
from collections.abc import Callable

from dibs.brokers.rabbitmq.amqp.background import threadsafe_callback
from dibs.brokers.rabbitmq.queues.batch import PublishBatch
from dibs.brokers.rabbitmq.queues.consumer.held import HeldMessage
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer
from dibs.brokers.rabbitmq.queues.topology import Names
from dibs.errors import BrokerBusy, DibsError, MessageTooLarge
from dibs.model.backoff import Backoff

_log = logging.getLogger("dibs.rabbitmq")

#: The pause before a refused message is published again.
#: The health checks fail until an attempt succeeds, so the limit is low.
_BACKOFF = Backoff(first=1.0, limit=10.0, jitter=False)
#: Seconds that an optional record may wait to be published, as in an alarm or while its queue is full.
_TIMEOUT = 2.0
#: Seconds until replacements that the producer keeps retrying are reported, and until a cause is logged again.
_FIRST_REPORT, _NEXT_REPORT = 5.0, 60.0


class Republisher:
    """Publishes the replacements of one consumer's messages."""

    def __init__(
        self,
        names: Names,
        producer: Callable[[], RabbitProducer],
        on_stored: Callable[[HeldMessage], None],
        on_skipped: Callable[[HeldMessage], None],
        report: Callable[[HeldMessage, DibsError | None], None],
    ) -> None:
        self._names = names
        self._producer = producer
        self._on_stored = on_stored
        #: Is called for an optional record that cannot be published.
        self._on_skipped = on_skipped
        #: See `DeliveryMailbox.report`.
        self._report_fault = report
        #: Messages whose replacement is not confirmed yet.
        self._waiting: set[HeldMessage] = set()
        #: How often each of them was refused.
        self._refused: dict[HeldMessage, int] = {}
        #: The batches submitted to the producer.
        self._underway: dict[HeldMessage, tuple[RabbitProducer, PublishBatch]] = {}
        self._report_timer: asyncio.TimerHandle | None = None
        #: When each cause of a stall may be logged again.
        self._next_log: dict[str, float] = {}
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def begin(self, hold: HeldMessage) -> None:
        """Publish a message's replacement, then call `on_stored`."""
        if hold not in self._waiting:  # otherwise only its lease was renewed
            self._waiting.add(hold)
            self._submit(hold)

    def _submit(self, hold: HeldMessage) -> None:
        self._is_idle.clear()
        if hold in self._underway or hold.replacement is None:
            return  # it was sent before its channel was lost, and the answer is still to come
        producer, batch = self._producer(), hold.replacement.batch(self._names)
        self._underway[hold] = producer, batch
        producer.submit(batch, threadsafe_callback(self._on_over, hold))
        if hold.replacement.is_optional:
            asyncio.get_running_loop().call_later(_TIMEOUT, self._recall_overdue, hold)
        elif self._report_timer is None:
            self._report_later()

    def _report_later(self) -> None:
        underway, loop = dict(self._underway), asyncio.get_running_loop()
        self._report_timer = loop.call_later(_FIRST_REPORT, self._report, underway) if underway else None

    def _report(self, earlier: dict[HeldMessage, tuple[RabbitProducer, PublishBatch]]) -> None:
        """Report why these batches are still not stored. No caller waits for them, so none gets the error."""
        stalled = [hold for hold, (_, batch) in earlier.items() if not batch.is_over and hold in self._waiting]
        if stalled:
            producer, batch = earlier[stalled[0]]
            link, now = producer.link, asyncio.get_running_loop().time()
            error = batch.trouble or link.trouble or BrokerBusy(f"{link.location} does not confirm an outcome.")
            self._report_fault(stalled[0], error)
            self._next_log = {cause: due for cause, due in self._next_log.items() if due > now}
            if link.trouble is None and str(error) not in self._next_log:  # an outage has its own warning
                self._next_log[str(error)] = now + _NEXT_REPORT
                text = "Retries or dead letters cannot be stored; trying again. jobs=%d job=%s error=%s"
                _log.error(text, len(stalled), _job_of(stalled[0], batch), error)
        self._report_later()

    def _recall_overdue(self, hold: HeldMessage) -> None:
        if hold in self._underway:
            producer, batch = self._underway[hold]
            producer.recall_unsent(batch, threadsafe_callback(self._on_over, hold))
            asyncio.get_running_loop().call_later(_TIMEOUT, self._recall_overdue, hold)

    def suspend(self, hold: HeldMessage) -> None:
        """Hold back the replacement of a lost message until its redelivery. Another worker may have it.

        A publish that was already sent waits for its confirm, but is not sent again.
        """
        self._done_waiting(hold)
        if hold in self._underway:
            producer, batch = self._underway[hold]
            producer.recall_unsent(batch, threadsafe_callback(self._on_recalled, hold))

    async def finish(self) -> None:
        """Wait until every replacement is stored or has been refused."""
        while not self._is_idle.is_set():  # a confirm may begin the next follow-up
            await self._is_idle.wait()

    def give_up(self) -> None:
        """Stop publishing. Messages that were already sent may still be stored."""
        underway, self._underway = self._underway, {}
        self._waiting.clear()
        self._refused.clear()
        for producer, batch in underway.values():
            producer.recall(batch)

    def _on_over(self, hold: HeldMessage) -> None:
        if hold not in self._underway:
            return  # given up
        _, batch = self._underway.pop(hold)
        if batch.is_stored and (batch.envelopes or batch.error is None):
            hold.replacement = None
            self._done_waiting(hold)
            self._on_stored(hold)
        elif hold in self._waiting and hold.replacement is not None and hold.replacement.is_optional:
            self._done_waiting(hold)
            self._on_skipped(hold)
        elif isinstance(batch.error, MessageTooLarge) and hold.replacement and hold.replacement.on_too_large:
            hold.replacement = hold.replacement.on_too_large(hold, batch.error)
            self._again(hold)
        elif hold in self._waiting:
            self._on_refused(hold, batch)

    def _on_refused(self, hold: HeldMessage, batch: PublishBatch) -> None:
        self._refused[hold] = self._refused.get(hold, 0) + 1
        pause = _BACKOFF.delay_after(self._refused[hold])
        job, queues = _job_of(hold, batch), ", ".join(batch.queues)
        text = "An outcome can't be stored; trying again in %.0f s. job=%s queue=%s error=%s"
        _log.error(text, pause, job, queues, batch.error)
        self._report_fault(hold, batch.error)
        self._check_idle()
        asyncio.get_running_loop().call_later(pause, self._again, hold)

    def _on_recalled(self, hold: HeldMessage) -> None:
        self._underway.pop(hold, None)
        self._again(hold)  # it may have come back meanwhile

    def _again(self, hold: HeldMessage) -> None:
        if hold in self._waiting:
            self._submit(hold)

    def _done_waiting(self, hold: HeldMessage) -> None:
        self._waiting.discard(hold)
        self._refused.pop(hold, None)
        self._report_fault(hold, None)
        self._check_idle()

    def _check_idle(self) -> None:
        if len(self._refused) == len(self._waiting):
            self._is_idle.set()


def _job_of(hold: HeldMessage, batch: PublishBatch) -> str:
    """A batch that only tries a size has no message."""
    return batch.envelopes[0].id if batch.envelopes else hold.replacement.message.id if hold.replacement else ""
