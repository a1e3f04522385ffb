"""Decides when the jobs of ordered keys enter their `Orders`, and when they may start.

Jobs, members and reports come through three queues, which overtake each other. So an ordered job starts only after
markers have shown that its predecessors are read, and a key stays closed until they have shown that of its retry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from dibs.brokers.rabbitmq.gate.decisions.barriers import Change, Markers
from dibs.brokers.rabbitmq.gate.leader.backlog import GatedJob
from dibs.brokers.rabbitmq.gate.leader.waitlist import Waitlist


class Ordering:
    """`line_up` gets the token of a job that has left its order, and may wait like any other."""

    def __init__(self, waitlist: Waitlist, markers: Markers, line_up: Callable[[str], None]) -> None:
        self._waitlist = waitlist
        self._orders = waitlist.orders
        self._markers = markers
        self._line_up = line_up
        #: The ordered jobs whose markers are not requested yet.
        self.entered: list[str] = []

    def keep(self, job: GatedJob) -> None:
        """Put a job into the order of its key, or take it out if its limit is no longer ordered."""
        if job.keys.limit and self._waitlist.terms(job.keys).is_ordered:
            if job.token not in self._orders:
                self._orders.enter(job.token, job.keys.limit_key, job.position or job.place)
                self.entered.append(job.token)
        elif job.token in self._orders:
            self._orders.leave(job.token)
            self._line_up(job.token)

    def request_markers(self) -> None:
        """Let the jobs in `entered` start once their predecessors have been read."""
        self._markers.defer(Change(partial(self._orders.settle, self.entered)))
        self.entered = []

    def close(self, keys: Sequence[str]) -> None:
        """Start no ordered job of these keys until the retries that are stored by now have been read."""
        for key in keys:
            self._orders.close(key)
            self._markers.defer(Change(partial(self._orders.reopen, key)))
