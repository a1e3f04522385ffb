"""Writes the leader's merges, cancels and flows to the ledger, and notifies the processes that await those jobs."""

import asyncio
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from dibs.brokers.rabbitmq.amqp.background import threadsafe_callback
from dibs.brokers.rabbitmq.amqp.connection import resolve
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Entry, Merged
from dibs.brokers.rabbitmq.ledger.notifications import Notification
from dibs.brokers.rabbitmq.ledger.writer import LedgerRecord
from dibs.brokers.rabbitmq.queues.producer import RabbitProducer

_RECORD_ENTRIES = 500
#: Seconds after which the leader continues without the confirm. The ledger writer keeps retrying.
_TIMEOUT = 5.0


class LeaderRecorder:
    """Runs on the leader's I/O thread."""

    def __init__(self, producer: Callable[[], RabbitProducer]) -> None:
        self._producer = producer
        #: While one of these is unconfirmed, the ledger is down, and no further confirm is awaited.
        self._overdue: set[asyncio.Future[None]] = set()

    async def write(self, records: Sequence[tuple[Entry, object]]) -> None:
        """Store the records of a `LeaderStep`."""
        starts = range(0, len(records), _RECORD_ENTRIES)
        confirms = [self._send(records[start : start + _RECORD_ENTRIES]) for start in starts]
        if confirms and all(confirm.done() for confirm in self._overdue):
            _, self._overdue = await asyncio.wait(confirms, timeout=_TIMEOUT)

    def write_soon(self, records: Sequence[tuple[Entry, object]]) -> None:
        """Store records without waiting. Use it for those that the next leader writes again."""
        for start in range(0, len(records), _RECORD_ENTRIES):
            self._send(records[start : start + _RECORD_ENTRIES])

    def _send(self, records: Sequence[tuple[Entry, object]]) -> asyncio.Future[None]:
        producer = self._producer()
        awaited: dict[str, list[Entry]] = {}
        for entry, reply_to in records:
            if queue := producer.topology.names.reply_queue(reply_to):
                awaited.setdefault(queue, []).append(
                    replace(entry, call=None) if isinstance(entry, Merged) else entry
                )
        notifications = [Notification(queue, entries.encode(found)) for queue, found in awaited.items()]
        confirm: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        body = entries.encode(entry for entry, _ in records)
        producer.write_record(LedgerRecord(body, threadsafe_callback(resolve, confirm, None), notifications))
        return confirm
