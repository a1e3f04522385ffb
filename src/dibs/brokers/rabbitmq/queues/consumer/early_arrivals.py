"""Recognises delayed jobs that arrive before their time, so that the consumer delays them again.

The server uses the lower of a queue's own TTL and a policy's, so a `message-ttl` policy shortens the delay levels.
"""

from __future__ import annotations

import logging
import math
import time

from dibs.brokers.rabbitmq.queues.topology import DELAY_STEP
from dibs.model.message import Message, now_ms

_log = logging.getLogger("dibs.rabbitmq")

#: Seconds by which a job must be early for a warning, because clocks differ a little.
_NOTABLE = 1.0
#: Seconds between warnings.
_WARNING_INTERVAL = 3600.0


class EarlyArrivals:
    """Checks the delayed jobs of one consumer."""

    def __init__(self) -> None:
        self._warned = -math.inf

    def is_early(self, message: Message) -> bool:
        """Tell whether more than one delay step of a job's delay is left, and warn of the cause."""
        left = ((message.due or 0) - now_ms()) / 1000
        if left > _NOTABLE and time.monotonic() > self._warned + _WARNING_INTERVAL:
            self._warned = time.monotonic()
            _log.warning(
                "A delayed job arrived %.0f s early and is delayed again. Check that the clocks agree, and that no "
                "policy sets `message-ttl` for the queues of dibs: it also drops waiting jobs. job=%s queue=%s",
                left,
                message.id,
                message.queue,
            )
        return left > DELAY_STEP
