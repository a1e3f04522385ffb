"""PostgreSQL's version of the search for the jobs in a range of time."""

from __future__ import annotations

from dibs.brokers.tables.queries import ENQUEUED_IN_RANGE, NEXT_IN_RANGE, RAN_IN_RANGE, STRIDE

# Served by the primary keys. The times are in two tables, and reading each in order is far faster than a join.
# OFFSET hides the condition from the planner, which sorts all jobs if it expects few to fit.
_NEXT_IN_RANGE = f"""
SELECT greatest(
    (SELECT seq FROM (SELECT seq, enqueued FROM dibs_calls WHERE seq < :before ORDER BY seq DESC OFFSET 0) AS calls
     WHERE seq % {STRIDE} = 0 OR {ENQUEUED_IN_RANGE} ORDER BY seq DESC LIMIT 1),
    (SELECT seq FROM (SELECT seq, started, ended FROM dibs_jobs WHERE seq < :before ORDER BY seq DESC OFFSET 0) AS job
     WHERE seq % {STRIDE} = 0 OR {RAN_IN_RANGE} ORDER BY seq DESC LIMIT 1))
"""  # noqa: S608 -- of constants

REPLACED = {NEXT_IN_RANGE: _NEXT_IN_RANGE}
