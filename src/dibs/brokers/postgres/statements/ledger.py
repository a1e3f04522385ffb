"""PostgreSQL's versions of the statements that count jobs, arrivals and failures, or search a range of time.

A count of jobs reads one table's index, and joins only by key. No worker waits for a locked count of failures.
"""

from collections.abc import Iterator

from dibs.brokers.postgres.editing import swap
from dibs.brokers.postgres.libpq.binding import ByColumns
from dibs.brokers.sql.workers import DECLARED_TAGS
from dibs.brokers.tables.ledger import arrivals, error_counts, job_counts, letter_groups
from dibs.brokers.tables.queries import ENQUEUED_IN_RANGE, NEXT_IN_RANGE, RAN_IN_RANGE, STRIDE

_EACH_QUEUE = "queue = ANY (ARRAY(SELECT name FROM dibs_queues WHERE name BETWEEN :low AND :high))"
#: The table of the done and cancelled jobs, with the columns that it lacks.
_FINISHED = "(SELECT *, NULL::text AS reason, NULL::text AS error_group FROM dibs_finished)"
_CALL = """
LEFT JOIN LATERAL (SELECT id, attempt, crashes, enqueued, private, task FROM dibs_calls
                   WHERE seq = states.seq OFFSET 0) AS call ON true
"""
_BY_IDS = """
FROM (SELECT * FROM dibs_calls WHERE id IN (SELECT value FROM json_each(:ids)) OFFSET 0) AS call,
LATERAL (SELECT queue, state, due, started, ended, reason, death_error, error_group FROM dibs_jobs AS job
         WHERE job.seq = call.seq OFFSET 0) AS states WHERE true
"""

# Served by dibs_error_counts_in_order. The rows of one key add up, and there are as many as concurrent writers.
# The first INSERT always conflicts, with a row that is locked already. It is an UPDATE that needs no join.
_ADD_ERRORS = ByColumns("""
WITH found AS MATERIALIZED (
    SELECT (SELECT rowid FROM dibs_error_counts
            WHERE span = given.span AND start = given.start AND queue = given.queue AND id = given.id
            LIMIT 1 FOR UPDATE SKIP LOCKED) AS place, *
    FROM unnest(?::bigint[], ?::bigint[], ?::text[], ?::text[], ?::bigint[], ?::bigint[], ?::bigint[], ?::bigint[])
         AS given (span, start, queue, id, dead, retried, earliest, latest)
), added AS (
    INSERT INTO dibs_error_counts AS kept (rowid, span, start, queue, id, dead, retried, earliest, latest)
    OVERRIDING SYSTEM VALUE SELECT * FROM found WHERE place IS NOT NULL
    ON CONFLICT (rowid) DO UPDATE SET dead = kept.dead + excluded.dead, retried = kept.retried + excluded.retried,
        earliest = least(kept.earliest, excluded.earliest), latest = greatest(kept.latest, excluded.latest))
INSERT INTO dibs_error_counts (span, start, queue, id, dead, retried, earliest, latest)
SELECT span, start, queue, id, dead, retried, earliest, latest FROM found WHERE place IS NULL
""")
# Served by the primary key.
_SET_GROUP = ByColumns(
    "UPDATE dibs_states SET error_group = (CAST(?2 AS text[]))[array_position(CAST(?1 AS bigint[]), seq)] "
    "WHERE seq = ANY(?1)"
)
# Reads one row for each task. A removed task keeps its row, so only the newest rows of each queue count.
_STORED_TAGS = """
SELECT NULL, name, jsonb_array_elements_text(entry -> 'selection' -> 'tags') FROM (
    SELECT *, max(started) OVER (PARTITION BY namespace, entry -> 'queue') AS newest
    FROM dibs_tasks WHERE namespace = ?1 OR ?2 = 1
) AS known WHERE started = newest
"""
_RENEW = swap(swap(error_counts.RENEW, "min(", "least("), "max(", "greatest(")

# Served by the primary keys; `dibs_calls` has the times. OFFSET keeps the planner from reading all jobs for a join.
_NEWEST = """
FROM (SELECT seq, enqueued, attempt, headers FROM dibs_calls ORDER BY seq DESC LIMIT :newest) AS newest,
     LATERAL (SELECT queue, due, state, ended, reason
              FROM dibs_jobs AS job WHERE job.seq = newest.seq OFFSET 0) AS its
"""

# Served by the primary keys. The times are in two tables, and reading each in order is far faster than a join.
# OFFSET hides the condition from the planner, which sorts all jobs if it expects few to fit.
_NEXT_IN_RANGE = f"""
SELECT greatest(
    (SELECT seq FROM (SELECT seq, enqueued FROM dibs_calls WHERE seq < :before ORDER BY seq DESC OFFSET 0) AS calls
     WHERE seq % {STRIDE} = 0 OR {ENQUEUED_IN_RANGE} ORDER BY seq DESC LIMIT 1),
    (SELECT seq FROM (SELECT seq, started, ended FROM dibs_jobs WHERE seq < :before ORDER BY seq DESC OFFSET 0) AS job
     WHERE seq % {STRIDE} = 0 OR {RAN_IN_RANGE} ORDER BY seq DESC LIMIT 1))
"""  # noqa: S608 -- of constants


def _replace_counts(statements: job_counts.Statements, join: str) -> Iterator[tuple[str, str]]:
    for status, parts in statements.items():
        table = _FINISHED if status in ("done", "cancelled") else "dibs_states"
        for shared in parts:
            own = swap(shared, "dibs_jobs", f"{table} AS states {join}")
            yield shared, swap(own, job_counts.EACH_QUEUE, _EACH_QUEUE) if job_counts.EACH_QUEUE in own else own


def _skipping_locked(statement: str) -> str:
    """Change a statement that ends with `rowid IN (SELECT …)`."""
    change, selection = statement.rstrip().split("rowid IN (")
    if not selection.endswith(")"):
        raise LookupError(f"This statement does not end with its selection: {statement}")
    return f"{change}rowid = ANY(ARRAY({selection[:-1]} FOR UPDATE SKIP LOCKED))"


REPLACED = {
    **dict(_replace_counts(job_counts.IN_QUEUES, "")),
    **dict(_replace_counts(job_counts.FITTING, _CALL)),
    **dict(_replace_counts(job_counts.CANDIDATES, _CALL)),
    job_counts.CHECKED: swap(job_counts.CHECKED, job_counts.BY_IDS, _BY_IDS),
    letter_groups.ADD: _SET_GROUP,
    error_counts.ADD: _ADD_ERRORS,
    error_counts.RENEW: _skipping_locked(_RENEW),
    error_counts.EVICT: _skipping_locked(error_counts.EVICT),
    error_counts.FORGET_GROUPS: _skipping_locked(error_counts.FORGET_GROUPS),
    arrivals.COUNTS: swap(arrivals.COUNTS, arrivals.NEWEST, _NEWEST),
    arrivals.LAST_UNREAD: swap(arrivals.LAST_UNREAD, "dibs_jobs", "dibs_calls"),
    NEXT_IN_RANGE: _NEXT_IN_RANGE,
    DECLARED_TAGS: f"{DECLARED_TAGS} UNION ALL {_STORED_TAGS}",
}
