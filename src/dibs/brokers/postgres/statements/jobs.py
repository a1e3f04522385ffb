"""PostgreSQL's versions of the statements that transitions use to find jobs and queues, or add a worker.

They have only lookups by key. If the statistics date from empty tables, a join would read all jobs for each row.
"""
# ruff: noqa: S608 -- built from constants

from dibs.brokers.postgres.editing import swap
from dibs.brokers.postgres.libpq.binding import ByColumns
from dibs.brokers.sql import cancel_requests, queue_list, workers
from dibs.brokers.sql.flows import pending
from dibs.brokers.sql.ledger import runs
from dibs.brokers.sql.pauses import pause_table
from dibs.brokers.tables import occupied, tags
from dibs.brokers.tables.ledger import queue_stats
from dibs.brokers.tables.states import READY, RUNNING

_FIND = """
SELECT id, state, coalesce(receipt, 0) FROM json_array_elements_text(CAST(?1 AS json)) AS wanted,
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

# Served by dibs_ready and dibs_by_due, in their order.
_FIND_PAUSED = """
SELECT task, id
FROM (SELECT seq FROM dibs_states WHERE {} AND queue = :queue ORDER BY {} LIMIT :most) AS found,
     LATERAL (SELECT task, id FROM dibs_calls WHERE seq = found.seq LIMIT 1) AS call
WHERE task IN (SELECT value FROM json_each(:tasks))
"""

_UNLISTED = swap(queue_list.UNLISTED, "dibs_jobs", "dibs_states")
_EVERY_QUEUE = f"""
FROM (SELECT name, is_paused FROM dibs_queues UNION ALL SELECT name, 0 FROM ({_UNLISTED}) AS unlisted) AS every_queue
"""
_SEARCHES = queue_stats.UNCOUNTED, occupied.WITH_WAITING, occupied.WITH_DEAD


def index_order(part: str) -> str:
    """Return the order of the index that serves a range of `states.WAITING`."""
    return "lane DESC, xid, seq" if part == f"state = {READY}" else "due, seq"


REPLACED = {
    cancel_requests.FIND: _FIND,
    cancel_requests.REQUEST: _REQUEST,
    cancel_requests.END: _END,
    cancel_requests.HELD: _HELD,
    pending.EXPIRING: swap(pending.EXPIRING, "dibs_jobs", "dibs_calls"),
    runs.ADD_LOST: _ADD_LOST,
    tags.INSERT: _ADD_TAGS,
    **{shared: _FIND_PAUSED.format(part, index_order(part)) for part, shared in pause_table.FIND_JOBS.items()},
    queue_list.UNLISTED: _UNLISTED,
    **{search: swap(search, "dibs_jobs", "dibs_states") for search in _SEARCHES},
    workers.ADD_WITH_ID: swap(workers.ADD_WITH_ID, "VALUES", "OVERRIDING SYSTEM VALUE VALUES"),
}


def with_unlisted(statement: str) -> str:
    """Return a query that reads the list of queues as if it were complete."""
    if statement == REPLACED[queue_list.UNLISTED]:
        return "SELECT '' WHERE false"
    return swap(statement, "FROM dibs_queues", _EVERY_QUEUE) if "FROM dibs_queues" in statement else statement
