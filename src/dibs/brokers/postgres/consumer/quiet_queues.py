"""Which of a worker's many queues a poll must search. The others are *quiet*, and one statement watches them all.

A queue becomes quiet when polls find nothing ready or parked in it. Whatever makes a job ready, delayed or parked
stores its transaction's id, so the watch finds what a bookmark would find, with or without notifications.
"""

import math
import time
from collections.abc import Callable, Iterable, Sequence

from dibs.brokers.postgres.tables import job_table
from dibs.brokers.sql.job_table import QueueHead
from dibs.brokers.tables.connection import Connection

#: Seconds for which a queue is still searched after its last job or notification.
_LINGERS = 1.0

# A snapshot does not list its own transaction, so it is of no use if that has written.
WATCH = """
SELECT dibs_stirred(?, ?, ?) AS stirred,
       CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN CAST(pg_current_snapshot() AS text) END AS seen
"""


class QuietQueues:
    """Belongs to one connection. `queues` are all of the worker's."""

    def __init__(self, connection: Connection, worker: int, queues: Sequence[str]) -> None:
        self._connection = connection
        self._worker = worker
        self._queues = queues
        #: What the last search of each quiet queue found. It may have a delayed job.
        self._quiet: dict[str, QueueHead] = {}
        #: The monotonic time at which each queue last had a job or a notification.
        self._used: dict[str, float] = {}
        #: The server's snapshot at the last watch, and the monotonic time at which it is dropped as a bookmark is.
        self._seen: str | None = None
        self._expiry = 0.0

    def stir(self, queues: Iterable[str]) -> None:
        """Let the next polls search these queues."""
        for queue in queues:
            self._quiet.pop(queue, None)
            self._used[queue] = time.monotonic()

    def poll(self, search: Callable[[list[str]], list[QueueHead]], now: Callable[[], int]) -> list[QueueHead]:
        """Return what `search` would for all queues. A job that was not announced can cost a second round trip."""
        if time.monotonic() >= self._expiry:
            self._seen, self._expiry = None, time.monotonic() + job_table.BOOKMARKS_LAST
        moment = now()
        self.stir([queue for queue, head in self._quiet.items() if head.due is not None and head.due <= moment])
        searched = [queue for queue in self._queues if queue not in self._quiet]
        # It goes first, so that no queue becomes quiet as of an older snapshot.
        watch = self._connection.execute(WATCH, (self._worker, searched, self._seen))
        heads = search(searched)
        stirred, snapshot = watch.fetchone()
        # Only a search tells of paused tasks, and it leaves out paused queues.
        left = [*self._quiet] if stirred is None or not heads else self._quiet.keys() & stirred
        for queue in left:
            del self._quiet[queue]
        self._seen = snapshot or self._seen
        if left:
            heads += search(list(left))
        found = self._quiet | {head.queue: head for head in heads}
        self._sort_out(heads[1:], now())
        return [found[queue] for queue in self._queues if queue in found]

    def _sort_out(self, heads: list[QueueHead], now: int) -> None:
        moment = time.monotonic()
        for head in heads:
            if head.has_ready or head.has_parked or (head.due is not None and head.due <= now):
                self._used[head.queue] = moment
            elif moment >= self._used.get(head.queue, -math.inf) + _LINGERS:
                self._quiet[head.queue] = head._replace(has_pauses=0)
