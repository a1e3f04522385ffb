"""`--max-idle`: decides when a worker has been without a job for long enough."""

import math
import time

from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.slots import Slots

#: Seconds between two checks of the connection, whose loss may not wake the supervisor.
_WATCH_INTERVAL = 1.0
#: Seconds between two questions to the broker, once the time is up.
_ASK_INTERVAL = 0.5


class IdleExit:
    """The time starts when the worker has connected, and again after each job and each outage.

    A job whose task the worker lacks does not count: it comes back every minute, for up to an hour.
    """

    def __init__(self, seconds: float, slots: Slots, client: BrokerClient) -> None:
        self._seconds = seconds
        self._slots = slots
        self._client = client
        #: The monotonic time of the next question to the broker. Infinite during an outage.
        self._due = math.inf

    def note_turn(self) -> None:
        """Follow the worker's state. Call this in each turn, after it has received jobs."""
        if not self._client.is_consuming:
            self._due = math.inf
        elif self._client.has_ended_job or self._due == math.inf:
            self._client.has_ended_job = False
            self._due = time.monotonic() + self._seconds
            self._client.discard_count()

    def timeout(self, now: float) -> float:
        """Return the seconds until the next turn is needed."""
        return min(self._due - now, _WATCH_INTERVAL) if self._slots.is_idle else _WATCH_INTERVAL

    def is_due(self, now: float) -> bool:
        """Tell whether the time is up, and the broker confirms that no job waits for a worker.

        A broker that has fallen silent looks like an empty one until its heartbeat times out.
        """
        if now < self._due or not self._slots.is_idle:
            return False
        is_drained = self._client.is_drained()
        self._due = time.monotonic() + _ASK_INTERVAL
        if not self._client.is_consuming:  # the question has found an outage
            self._due = math.inf
        return is_drained
