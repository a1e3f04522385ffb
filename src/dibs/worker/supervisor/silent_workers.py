"""Keeps a worker that would exit for lack of jobs until it has recovered those of a silent worker.

After a restart of PostgreSQL, or behind a pooler, a new worker needs a lease to tell a dead worker from one that is
reconnecting. Otherwise a series of short-lived workers would never recover its jobs.
"""

import logging
import time
from collections.abc import Collection

from dibs.brokers.contract import Broker

log = logging.getLogger("dibs.worker")

#: The most seconds of waiting: four leases. A frozen worker of another role can prevent its own recovery.
_LONGEST_WAIT = 60.0


class SilentWorkers:
    """The other workers of these queues that hold jobs and show no sign of life."""

    def __init__(self, broker: Broker, queues: Collection[str]) -> None:
        self._broker = broker
        self._queues = queues
        #: The monotonic time at which the wait for each one ends.
        self._deadlines: dict[str, float] = {}

    def must_wait(self) -> bool:
        """Tell whether one of them may still be recovered. Can raise `BrokerError`."""
        now, known = time.monotonic(), self._deadlines
        silent = {job.worker for job in self._broker.unattended_jobs(self._queues)}
        for worker in sorted(silent - known.keys()):
            log.info("staying until a silent worker returns or its jobs are recovered worker=%s", worker)
        self._deadlines = {worker: known.get(worker, now + _LONGEST_WAIT) for worker in silent}
        return any(now < deadline for deadline in self._deadlines.values())
