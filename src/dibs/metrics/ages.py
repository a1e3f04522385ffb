"""The age of the oldest ready job of each queue.

No job has been ready for longer than its queue has been non-empty. That bound corrects the ledger for jobs that were
requeued or were purged on the server, and replaces it for messages that it has no record of.

A job that waits for its key or limit does not count, because more workers would not start it sooner.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from dibs.brokers.contract import QueueInfo
from dibs.brokers.gate import GateReport


class QueueAges:
    """Remembers, from scrape to scrape, when each queue was last empty. Times are ms since 1970."""

    def __init__(self, started: int) -> None:
        self._started = started
        self._last_empty: dict[str, int] = {}

    def measure(
        self, queues: Iterable[QueueInfo], ready_since: Mapping[str, int], now: int, gate: GateReport | None = None
    ) -> dict[str, float]:
        """Return the age in seconds, by queue.

        Args:
            queues: the broker's counts.
            ready_since: when the oldest plain job became ready, for the queues where that is known.
            now: the time of the counts.
            gate: the unique and limited jobs, if they are known.
        """
        ages, gate = {}, gate or GateReport(limits=[])
        for queue in queues:
            known = [times[queue.name] for times in (ready_since, gate.ready_since) if queue.name in times]
            if not queue.ready or (queue.name in gate.blocked and not known):
                self._last_empty[queue.name] = now
            since = max(min(known, default=self._started), self._last_empty.get(queue.name, 0))
            ages[queue.name] = max(now - since, 0) / 1000
        return ages
