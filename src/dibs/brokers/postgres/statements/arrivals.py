"""PostgreSQL's versions of the statements that count new jobs. They start at `dibs_calls`, which has the times."""

from __future__ import annotations

from dibs.brokers.postgres.editing import swap
from dibs.brokers.tables.ledger import arrivals

# Served by the primary keys. OFFSET keeps the planner from reading all jobs for a join.
_NEWEST = """
FROM (SELECT seq, enqueued, attempt, headers FROM dibs_calls ORDER BY seq DESC LIMIT :newest) AS newest,
     LATERAL (SELECT queue, due, state, ended, reason
              FROM dibs_jobs AS job WHERE job.seq = newest.seq OFFSET 0) AS its
"""

REPLACED = {
    arrivals.COUNTS: swap(arrivals.COUNTS, arrivals.NEWEST, _NEWEST),
    arrivals.LAST_UNREAD: swap(arrivals.LAST_UNREAD, "dibs_jobs", "dibs_calls"),
}
