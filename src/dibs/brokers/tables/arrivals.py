"""Counts the jobs that were enqueued recently. Only the newest jobs are read, so the cost is bounded."""

from __future__ import annotations

from collections.abc import Collection

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IN_SCOPE, scope
from dibs.brokers.tables.states import PARKED, PENDING
from dibs.ledger.forecast import Arrivals

#: The jobs that are read, in all queues together.
_NEWEST = 20_000
#: A job that is due more than this many ms from now does not add to the present load.
_SOON = 600_000

# Both are served by the primary key. A retry has a new `seq` and its old time, so one row does not show the age.
NEWEST = "FROM (SELECT queue, enqueued, due FROM dibs_jobs ORDER BY seq DESC LIMIT :newest) AS newest"
COUNTS = f"""
SELECT queue, enqueued - enqueued % 1000, count(*) {NEWEST}
WHERE enqueued >= :since AND (coalesce(due, 0) % {PARKED} <= :soon OR due = {PENDING}) AND {IN_SCOPE} GROUP BY 1, 2
"""
LAST_UNREAD = """
SELECT max(enqueued) FROM (SELECT enqueued FROM dibs_jobs ORDER BY seq DESC LIMIT 100 OFFSET :newest) AS unread
"""


def count(
    connection: Connection, since: int, *, now: int, prefix: str = "", hidden: Collection[str] = ()
) -> Arrivals:
    """Return the numbers of jobs that were enqueued since then. See `Ledger.arrivals`."""
    wanted = {"since": since, "soon": now + _SOON, "newest": _NEWEST, **scope(prefix, hidden)}
    counts: dict[str, dict[int, int]] = {}
    for queue, second, number in connection.execute(COUNTS, wanted).fetchall():
        counts.setdefault(queue.removeprefix(prefix), {})[second] = number
    (unread,) = connection.execute(LAST_UNREAD, wanted).fetchone()
    return Arrivals(counts, since if unread is None else max(since, unread + 1))
