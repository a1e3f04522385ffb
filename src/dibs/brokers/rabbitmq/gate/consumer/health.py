"""Reports why a worker starts no unique or limited job: once in the log, and in pings.

The gate works if a leader of its protocol sends orders. Without orders, an error of its two connections is the cause.
"""

import logging
import math
import time

from dibs.brokers.rabbitmq.amqp.election import CandidateLink
from dibs.brokers.rabbitmq.amqp.link import AmqpLink
from dibs.brokers.rabbitmq.gate.protocol import FOREIGN_LEADER, TICK
from dibs.brokers.rabbitmq.ledger.health import Standstill
from dibs.brokers.rabbitmq.queues.consumer.mailbox import DeliveryMailbox

_log = logging.getLogger("dibs.rabbitmq")

_PART = "gate"
_CANNOT_START = "This worker runs no unique or limited job, because its gate cannot start."
#: Seconds without an order after which the gate counts as stopped. A leader sends one at every tick.
_SILENCE = 3 * TICK


class GateHealth:
    """Runs on the I/O thread of the worker's `Participant`."""

    def __init__(self, shown: dict[str, str], worker: AmqpLink, mailbox: DeliveryMailbox) -> None:
        """`shown` is as in `Standstill`. `worker` is the connection for plain jobs."""
        self._shown = shown
        self._worker = worker
        self._mailbox = mailbox
        self._watched: list[tuple[Standstill, CandidateLink]] = []
        self._last_order_at = -math.inf
        self._was_full = False

    @property
    def has_failed(self) -> bool:
        """Whether the gate has stopped with an error. Thread-safe."""
        return _PART in self._shown

    def watch(self, link: CandidateLink) -> None:
        """Report this connection's failures while no order arrives."""
        link.report_fault = self._mailbox.report
        standstill = Standstill(_PART, _CANNOT_START, self._shown, self._is_silent)
        self._watched.append((standstill, link))
        standstill.watch(link)

    def on_foreign_order(self, protocol: int) -> None:
        """Report that the leader has another protocol, until `on_order`."""
        self._watched[0][0].report(FOREIGN_LEADER.format(protocol))

    def on_order(self, *, held: int, is_full: bool) -> None:
        """Record that the gate works. See `WorkerState` for the arguments."""
        self._last_order_at = time.monotonic()
        if _PART in self._shown:
            for standstill, link in self._watched:
                standstill.end()
                standstill.watch(link)
        if is_full and not self._was_full:
            self._was_full = True
            _log.warning(
                "This worker leaves slots free, because one message must name all its unique and limited jobs. "
                "Run more workers with fewer slots. jobs=%d",
                held,
            )

    def _is_silent(self) -> bool:
        return self._worker.trouble is None and time.monotonic() - self._last_order_at > _SILENCE
