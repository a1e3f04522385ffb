"""PostgreSQL's versions of the read statements that depend on the layout of the tables, or on a lazy cursor."""

from __future__ import annotations

from dibs.brokers.sql import moving
from dibs.brokers.tables import history, queries, ready
from dibs.brokers.tables.queries import FITS, IN_SCOPE
from dibs.brokers.tables.schema import select_list
from dibs.ledger.statistics import Minute
from dibs.ledger.tally import Sums

# Served by the primary keys. OFFSET hides the selection from the planner, which sorts all jobs if it expects few
# to fit. A table without a selected state is skipped, so that a backlog does not hide the finished jobs, nor the
# reverse. Finished jobs have no lane, and their states are the bits from 16 on.
_FITTING = f"""
SELECT seq, CASE WHEN {FITS} THEN seq END FROM (
    SELECT * FROM dibs_jobs WHERE seq < :before
    AND (lane IS NULL AND (:statuses >= 16) IS NOT FALSE OR lane IS NOT NULL AND (:statuses % 16 > 0) IS NOT FALSE)
    ORDER BY seq DESC OFFSET 0) AS newest
WHERE seq % 1021 = 0 OR {FITS} ORDER BY seq DESC LIMIT :rows
"""  # noqa: S608 -- of constants
# Reads the whole table. Looking up each job's queue takes far longer, and is needed only if apps share the schema.
_TASKS = f"""
SELECT DISTINCT task FROM dibs_calls AS call WHERE task IS NOT NULL AND (
    (SELECT bool_and({IN_SCOPE}) FROM (SELECT name AS queue FROM dibs_queues) AS known)
    OR (SELECT {IN_SCOPE} FROM dibs_jobs AS job WHERE job.seq = call.seq))
"""  # noqa: S608
# The server groups, which saves sending a row for each job.
_BACKLOG = {
    statement: f"SELECT task, count(*) FROM ({statement}) AS counted GROUP BY task"  # noqa: S608
    for statement in queries.BACKLOG
}

# Served by dibs_ready, in its order. A priority has two lanes.
_NEXT_PRIORITY = """
SELECT max(lane) / 2 FROM dibs_states WHERE state = 0 AND queue = ? AND lane < 2 * least(CAST(? AS bigint), 10)
"""
_READY = """
SELECT id, enqueued, due FROM dibs_jobs WHERE state = 0 AND queue = ?1 AND lane BETWEEN 2 * ?2 AND 2 * ?2 + 1
ORDER BY lane DESC, xid, seq LIMIT ?3
"""
_NEXT_TO_MOVE = f"{moving.CANDIDATES} WHERE state = 0 AND queue = ? ORDER BY lane DESC, xid, seq LIMIT ?"

_TOTALS = {name: f"CAST(sum({name}) AS bigint)" for name in Sums.__struct_fields__} | {
    "start": "minute",
    "queue": "substr(queue, length(:low) + 1)",
    "longest": "max(longest)",
    "depth": "max(depth)",
}
# Served by dibs_minutes_in_order. A minute of a queue may have many rows.
_MINUTES = f"""
SELECT {select_list(Minute.__struct_fields__, **_TOTALS)}
FROM dibs_minutes WHERE minute >= :since AND {IN_SCOPE} GROUP BY minute, queue ORDER BY minute, queue
"""  # noqa: S608
# Served by dibs_minutes_counted.
_SET_DEPTH = """
INSERT INTO dibs_minutes (minute, queue, depth) VALUES (:minute, :queue, :depth)
ON CONFLICT (minute, queue) WHERE depth IS NOT NULL DO UPDATE SET depth = excluded.depth
"""

REPLACED = {
    queries.FITTING: _FITTING,
    queries.TASKS: _TASKS,
    **_BACKLOG,
    ready.NEXT_PRIORITY: _NEXT_PRIORITY,
    ready.READY: _READY,
    moving.NEXT["ready"]: _NEXT_TO_MOVE,
    history.MINUTES: _MINUTES,
    history.SET_DEPTH: _SET_DEPTH,
}
