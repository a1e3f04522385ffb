"""Shares a worker's room between gated and plain jobs, so that neither kind starves.

Both kinds arrive some time after room is offered, so the faster one would always fill it. While both have a backlog,
each therefore gets its share reserved.
"""

from __future__ import annotations

import math


class Reservation:
    """Used on the worker's thread. Times are monotonic seconds."""

    def __init__(self) -> None:
        #: How many more plain than gated jobs were started while both had a backlog.
        self._lead = 0
        self._overdue_count = 0
        #: A plain job was requeued for lack of room, and is expected back until this time.
        self._expected_until = 0.0

    def expects_plain(self, overdue_count: int, now: float) -> bool:
        """Return whether a requeued plain job may still be waiting. `overdue_count` grows with each such requeue."""
        if overdue_count != self._overdue_count:
            self._overdue_count, self._expected_until = overdue_count, math.inf
        return now < self._expected_until

    def gated_share(self, room: int) -> int:
        """Return the part of the room that is reserved for gated jobs. The rest is reserved for plain ones."""
        return max(0, min(room, (room + self._lead + 1) // 2))

    def offer_plain(self, deadline: float) -> None:
        """Record that plain jobs have room. If none arrives by the earliest deadline, other workers took them."""
        self._expected_until = min(self._expected_until, deadline)

    def count(self, gated: int, plain: int, *, is_contested: bool) -> None:
        """Count the jobs that were started."""
        if plain:
            self._expected_until = 0.0
        if is_contested:
            self._lead += plain - gated
        elif gated or plain:
            self._lead = 0 if plain else -1
