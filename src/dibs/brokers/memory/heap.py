"""A priority queue of job ids."""

from __future__ import annotations

import heapq

#: A job's rank, its sequence number and its id.
Item = tuple[int, int, str]


class Heap:
    """Keeps the smallest item first. A signal handler may call `add` in the middle of any method."""

    def __init__(self) -> None:
        #: May contain discarded items, until they come first.
        self._items: list[Item] = []
        self._live: dict[str, Item] = {}

    def add(self, item: Item) -> None:
        """Add a job, or change its rank."""
        self._live[item[2]] = item
        heapq.heappush(self._items, item)

    def discard(self, job_id: str) -> None:
        """Remove a job."""
        self._live.pop(job_id, None)
        self.first()

    def first(self) -> Item | None:
        """Return the smallest item, or None if there is none."""
        while self._items:
            if self._is_live(item := self._items[0]):
                return item
            if self._is_live(item := heapq.heappop(self._items)):  # added since the check
                heapq.heappush(self._items, item)
        return None

    def _is_live(self, item: Item) -> bool:
        return self._live.get(item[2]) is item
