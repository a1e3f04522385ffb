"""Wakes workers and waiting callers with NOTIFY, and times the polling that finds unannounced jobs.

A notification is a hint. It may be left out (see `schema/workers.sql`), and none arrives through a pooler.
It reaches every worker, so in a fleet those that it wakes in vain *rest*: they let the others answer first.
"""

from __future__ import annotations

import random
import time

from dibs.brokers.sql.changes import Changes
from dibs.brokers.tables.connection import Connection

#: The channel for the ends of jobs.
ENDS = "dibs.ends"
#: Workers listen for these payloads: a queue has work (its name follows), a running job has a cancel request, and a
#: worker has connected.
LISTEN = "LISTEN dibs"
WORK, CANCEL, JOINED = "q", "c", "w"

#: Seconds between two polls: at first, while there was work within `_LONG_IDLE` seconds, and after that.
_SHORTEST, _USUAL, _LONGEST = 0.002, 0.2, 1.0
_LONG_IDLE = 60.0
#: The first pause of a worker that gets notifications. One is left out only if another began within this period.
_SHORTEST_NOTIFIED = 0.01
#: A worker that was woken in vain rests up to this many seconds for each worker of its queues beyond the first few.
_REST_PER_WORKER, _FEW_WORKERS = 0.01, 4

_WAKE = "SELECT dibs_wake_2(queue) FROM unnest(CAST(? AS text[])) AS queue"
WAKE_WAITERS = "SELECT dibs_wake_waiters_1()"
TELL = "SELECT pg_notify('dibs', ?)"


def notify(connection: Connection, changes: Changes) -> None:
    """Queue the notifications for these changes. The caller sends them."""
    if queues := {queue for queues, _ in changes.wakeups for queue in queues}:
        connection.execute(_WAKE, (list(queues),))
    if changes.ended or changes.done:
        connection.execute(WAKE_WAITERS)
    if changes.cancelling:
        connection.execute(TELL, (CANCEL,))


class Polling:
    """When an idle worker looks for jobs again: soon after work or news, then less and less often."""

    def __init__(self, *, is_notified: bool) -> None:
        self._shortest, self._growth = (_SHORTEST_NOTIFIED, 5) if is_notified else (_SHORTEST, 2)
        #: The monotonic time of the next poll.
        self.due = 0.0
        self._pause = self._shortest
        self._active = time.monotonic()
        #: Until this monotonic time, other workers answer the notifications first.
        self.rest_end = 0.0
        self._rest = 0.0
        self._is_called = False

    def call(self) -> None:
        """Follow a notification: poll at once, or at the end of a rest."""
        self.hurry()
        self.due, self._is_called = self.rest_end, True

    def win(self) -> None:
        """Record a claim that got jobs, or an outcome that may have made one ready."""
        self.hurry()
        self.rest_end, self._rest, self._is_called = 0.0, 0.0, False

    def miss(self, workers: int, backoff: float) -> None:
        """Record a claim that got none. Each wake-up in vain after the first brings a longer rest.

        Args:
            workers: see `SqlReconciler.fewest_workers`.
            backoff: the seconds for which the worker leaves parked jobs to others. Each of their ends may notify.
        """
        if self._is_called or backoff:
            longest = min(_USUAL, _REST_PER_WORKER * max(0, workers - _FEW_WORKERS))
            rest = min(longest, backoff or self._rest * random.uniform(0.5, 1))
            self.rest_end = time.monotonic() + rest
            self._pause = max(self._pause, self._rest)
            self._rest, self._is_called = min(longest, max(_SHORTEST_NOTIFIED, 4 * self._rest)), False

    def hurry(self) -> None:
        """Poll at once, and begin with short pauses again."""
        self._pause, self._active, self.due = self._shortest, time.monotonic(), 0.0

    def plan(self, at_most: float) -> None:
        """Set `due` after a poll."""
        now = time.monotonic()
        self.due = max(self.rest_end, now + min(self._pause, at_most))
        self._pause = min(self._growth * self._pause, _LONGEST if now - self._active > _LONG_IDLE else _USUAL)
