"""PostgreSQL's versions of the statements that find the jobs of paused tasks. They have only lookups by key."""

from __future__ import annotations

from dibs.brokers.sql.pauses import search as set_aside

# Served by dibs_ready and dibs_delayed, in their order.
_FIND = """
SELECT task, id
FROM (SELECT seq FROM dibs_states WHERE {} AND queue = :queue ORDER BY {} LIMIT :most) AS found,
     LATERAL (SELECT task, id FROM dibs_calls WHERE seq = found.seq LIMIT 1) AS call
WHERE task IN (SELECT value FROM json_each(:tasks))
"""

REPLACED = {
    shared: _FIND.format(part, "due, seq" if "due" in part else "lane DESC, xid, seq")
    for part, shared in set_aside.FIND.items()
}
