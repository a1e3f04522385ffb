"""Wakes workers and waiting callers with NOTIFY, and times the polling that finds unannounced jobs.

A notification is a hint. It may be left out (see `schema/workers.sql`), and none arrives through a pooler.
"""

from __future__ import annotations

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

    def hurry(self) -> None:
        """Poll at once, and begin with short pauses again."""
        self._pause, self._active, self.due = self._shortest, time.monotonic(), 0.0

    def plan(self, at_most: float) -> None:
        """Set `due` after a poll."""
        now = time.monotonic()
        self.due = now + min(self._pause, at_most)
        self._pause = min(self._growth * self._pause, _LONGEST if now - self._active > _LONG_IDLE else _USUAL)
