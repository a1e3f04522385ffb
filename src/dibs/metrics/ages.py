"""The age of the oldest ready job of each queue.

No job has been ready for longer than its queue has been non-empty. That bound corrects the ledger for jobs that were
requeued or were purged on the server, and replaces it for messages that it has no record of.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from dibs.brokers.contract import QueueInfo


class QueueAges:
    """Remembers, from scrape to scrape, when each queue was last empty. Times are ms since 1970."""

    def __init__(self, started: int) -> None:
        self._started = started
        self._last_empty: dict[str, int] = {}

    def measure(self, queues: Iterable[QueueInfo], ready_since: Mapping[str, int], now: int) -> dict[str, float]:
        """Return the age in seconds, by queue.

        Args:
            queues: the broker's counts.
            ready_since: when the oldest job became ready, for the queues where that is known.
            now: the time of the counts.
        """
        ages = {}
        for queue in queues:
            if not queue.ready:
                self._last_empty[queue.name] = now
            since = max(ready_since.get(queue.name, self._started), self._last_empty.get(queue.name, 0))
            ages[queue.name] = max(now - since, 0) / 1000
        return ages
