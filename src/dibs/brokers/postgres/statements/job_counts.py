"""PostgreSQL's versions of the statements that count jobs. Each reads one table's index, and joins only by key."""

from __future__ import annotations

from collections.abc import Iterator

from dibs.brokers.postgres.editing import swap
from dibs.brokers.tables.ledger import job_counts
from dibs.brokers.tables.queries import LETTER_GROUP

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


def _replace(statements: job_counts.Statements, join: str) -> Iterator[tuple[str, str]]:
    for status, parts in statements.items():
        table = _FINISHED if status in ("done", "cancelled") else "dibs_states"
        for shared in parts:
            own = swap(shared, "dibs_jobs", f"{table} AS states {join}")
            own = swap(own, LETTER_GROUP, "error_group") if join else own
            yield shared, swap(own, job_counts.EACH_QUEUE, _EACH_QUEUE) if job_counts.EACH_QUEUE in own else own


REPLACED = {
    **dict(_replace(job_counts.IN_QUEUES, "")),
    **dict(_replace(job_counts.FITTING, _CALL)),
    **dict(_replace(job_counts.CANDIDATES, _CALL)),
    job_counts.CHECKED: swap(swap(job_counts.CHECKED, job_counts.BY_IDS, _BY_IDS), LETTER_GROUP, "error_group"),
}
