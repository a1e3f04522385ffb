"""PostgreSQL's versions of the statements that find the jobs for a transition.

They have only lookups by key. If the statistics date from empty tables, a join would read all jobs for each row.
"""
# ruff: noqa: S608 -- built from constants

from __future__ import annotations

from dibs.brokers.postgres.editing import swap
from dibs.brokers.postgres.libpq.binding import ByColumns
from dibs.brokers.sql import cancel_requests
from dibs.brokers.sql.flows import pending
from dibs.brokers.sql.ledger import runs
from dibs.brokers.tables import tags
from dibs.brokers.tables.states import RUNNING

_FIND = """
SELECT id, state, coalesce(receipt, 0), due FROM json_array_elements_text(CAST(?1 AS json)) AS wanted,
    LATERAL (SELECT * FROM dibs_jobs WHERE seq = (SELECT seq FROM dibs_calls WHERE id = wanted) LIMIT 1) AS found
WHERE starts_with(queue, ?2)
"""
_OF_REQUEST = "FROM dibs_states WHERE seq = (SELECT seq FROM dibs_calls WHERE id = job)"
_END = f"DELETE FROM dibs_cancels WHERE (SELECT state {_OF_REQUEST}) IS DISTINCT FROM {RUNNING}"
_HELD = f"""
SELECT seq, receipt FROM dibs_cancels, LATERAL (SELECT seq, receipt {_OF_REQUEST} LIMIT 1) AS found
WHERE receipt BETWEEN ? AND ?
"""
# Served by dibs_running: one worker's receipts are a range.
_ADD_LOST = f"""
INSERT INTO dibs_runs (job, attempt, started, ended, worker, outcome)
SELECT id, attempt, started, ?, ?, 'lost'
FROM (SELECT seq, started FROM dibs_states WHERE state = {RUNNING} AND receipt BETWEEN ? AND ?
      ORDER BY receipt, seq LIMIT ?) AS held,
     LATERAL (SELECT id, attempt FROM dibs_calls WHERE seq = held.seq LIMIT 1) AS call
WHERE started IS NOT NULL
"""
_REQUEST = ByColumns("""
INSERT INTO dibs_cancels (job, asked)
SELECT * FROM unnest(CAST(? AS text[]), CAST(? AS bigint[])) ON CONFLICT DO NOTHING
""")
_ADD_TAGS = ByColumns("""
INSERT INTO dibs_tags (job, name, text) SELECT * FROM unnest(CAST(? AS text[]), CAST(? AS text[]), CAST(? AS bytea[]))
""")

REPLACED = {
    cancel_requests.FIND: _FIND,
    cancel_requests.REQUEST: _REQUEST,
    cancel_requests.END: _END,
    cancel_requests.HELD: _HELD,
    pending.EXPIRING: swap(pending.EXPIRING, "dibs_jobs", "dibs_calls"),
    runs.ADD_LOST: _ADD_LOST,
    tags.INSERT: _ADD_TAGS,
}
