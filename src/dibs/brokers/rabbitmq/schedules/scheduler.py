"""Starts a worker's candidacy once its namespace has schedules. Until then it needs no queue and no permission."""

import math
import threading
lazy from concurrent.futures import Future

from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.probe import exists
from dibs.brokers.rabbitmq.queues.consumer.receiver import Receiver
from dibs.brokers.rabbitmq.schedules import topology
from dibs.brokers.schedules import check_overlap
from dibs.schedules.registrations import Registration, unpack
lazy from dibs.brokers.rabbitmq.schedules.candidacy import Candidacy

#: Seconds between checks for the log, where no control stream announces it. The server logs each failed check.
_DISCOVER_EVERY = 60.0


class RabbitScheduler:
    """See `Scheduler`. The work is done on a thread of its own."""

    def __init__(self, receiver: Receiver, registration: Registration) -> None:
        self._receiver = receiver
        self._registration = registration
        self._lock = threading.Lock()
        self._is_closed = False
        self._candidacy: Candidacy | None = None
        self._discovery: Future[None] | None = None
        if receiver.control is None:
            check_overlap(unpack(registration.declared))
        if registration.declared:
            self._start()
        elif receiver.control is not None:
            receiver.control.when_used(topology.FEATURE, self._start)

    @property
    def is_caught_up(self) -> bool:
        if self._discovery is not None and not self._discovery.done():
            return False
        return self._candidacy is None or self._candidacy.is_over

    def poll(self) -> float:
        """With `ledger=off`, check whether schedules have been added."""
        if self._candidacy is not None or self._receiver.control is not None:
            return math.inf
        if self._discovery is None or (self._discovery.done() and not self._registration.is_burst):
            self._discovery = self._receiver.link.begin(self._discover)
        return _DISCOVER_EVERY

    def close(self) -> None:
        """Leave, so that another worker takes over at once."""
        with self._lock:
            candidacy, self._candidacy, self._is_closed = self._candidacy, None, True
        if candidacy is not None:
            candidacy.close()

    async def _discover(self, connection: AmqpConnection) -> None:
        if await exists(connection, topology.log_name(self._receiver.topology.names)):
            self._start()

    def _start(self) -> None:
        with self._lock:
            if self._candidacy is None and not self._is_closed:
                self._candidacy = Candidacy(self._receiver, self._registration)
