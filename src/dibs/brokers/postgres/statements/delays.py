"""PostgreSQL's versions of the statements that change when waiting jobs start. They have only lookups by key."""

from __future__ import annotations

from dibs.brokers.sql import delays
from dibs.brokers.tables.queries import PARKED

# Served by dibs_ready and dibs_delayed, in their order.
_FIND = """
SELECT task, id
FROM (SELECT seq FROM dibs_states WHERE {} AND queue = :queue ORDER BY {} LIMIT :most) AS found,
     LATERAL (SELECT task, id FROM dibs_calls WHERE seq = found.seq LIMIT 1) AS call
WHERE task IN (SELECT value FROM json_each(:tasks))
"""
# A parked call without `keys` was stored in a caller's transaction. It stays as it is until a worker has merged it.
_MOVE = f"""
UPDATE dibs_states AS job SET state = :state, due = :due, receipt = :receipt, xid = pg_current_xact_id()
WHERE seq = ANY(ARRAY(
    SELECT (SELECT seq FROM dibs_calls WHERE id = wanted)
    FROM json_array_elements_text(CAST(:ids AS json)) AS wanted))
    AND (coalesce(due, 0) < {PARKED} OR keys IS NOT NULL) AND {{}}
RETURNING (SELECT id FROM dibs_calls AS call WHERE call.seq = job.seq), queue
"""  # noqa: S608 -- of constants

REPLACED = {
    **{
        shared: _FIND.format(part, "due, seq" if "due" in part else "lane DESC, xid, seq")
        for part, shared in delays.FIND.items()
    },
    **{delays.MOVE[change]: _MOVE.format(condition) for change, condition in delays.CONDITIONS.items()},
}
