"""Counts the jobs that recently joined a backlog, or were cancelled in it.

Only the newest jobs are read, so the cost is bounded.
"""
# ruff: noqa: S608 -- built from constants

from collections.abc import Collection

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.queries import IN_SCOPE, scope
from dibs.brokers.tables.states import CANCELLED
from dibs.ledger.forecast import RecentArrivals
from dibs.model.headers import FLOW

#: The jobs that are read, in all queues together.
_NEWEST = 20_000
#: A job that is due more than this many ms from now does not add to the present load.
_SOON = 600_000

# Both are served by the primary key. A retry has a new `seq` and its old time, so one row does not show the age.
NEWEST = """
FROM (SELECT queue, enqueued, attempt, due, state, ended, reason, headers
      FROM dibs_jobs ORDER BY seq DESC LIMIT :newest) AS newest
"""
# A delayed job arrives when it is due. If its delay exceeds `:reach`, similar jobs that are due now are too old to
# be read, so it stands in for one of them. A job that is stalled, or was cancelled before its time, never arrives.
# A member of a flow arrives at its enqueue, because pending jobs belong to the backlog.
COUNTS = f"""
SELECT queue, CASE WHEN due > enqueued AND due - enqueued <= :reach THEN due ELSE enqueued END / 1000 * 1000,
       cancelled / 1000 * 1000, count(*)
FROM (SELECT queue, enqueued, CASE WHEN state = {CANCELLED} THEN ended END AS cancelled,
             CASE WHEN due IS NULL OR attempt > 1 OR headers LIKE '%"{FLOW}"%' THEN 0 ELSE due END AS due {NEWEST}
      WHERE coalesce(reason, '') <> 'dependency' AND {IN_SCOPE}) AS timed
WHERE due <= coalesce(cancelled, :soon) AND (enqueued >= :since OR due >= :since OR cancelled >= :since)
GROUP BY 1, 2, 3
"""
LAST_UNREAD = """
SELECT max(enqueued) FROM (SELECT enqueued FROM dibs_jobs ORDER BY seq DESC LIMIT 100 OFFSET :newest) AS unread
"""


def count(
    connection: Connection, since: int, *, now: int, prefix: str = "", hidden: Collection[str] = ()
) -> RecentArrivals:
    """Return the numbers of jobs that arrived or were cancelled since then. See `Ledger.arrivals`."""
    wanted = {"since": since, "soon": now + _SOON, "newest": _NEWEST, **scope(prefix, hidden)}
    (unread,) = connection.execute(LAST_UNREAD, wanted).fetchone()
    found = RecentArrivals({}, since if unread is None else max(since, unread + 1))
    rows = connection.execute(COUNTS, wanted | {"reach": since - (unread or 0)}).fetchall()
    for queue, arrived, cancelled, number in rows:
        for counts, second in ((found.counts, arrived), (found.cancelled, cancelled)):
            if second is not None and since - 1000 < second <= now:
                own = counts.setdefault(queue.removeprefix(prefix), {})
                own[second] = own.get(second, 0) + number
    return found
