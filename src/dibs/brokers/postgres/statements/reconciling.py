"""PostgreSQL's versions of the statements that read jobs for reconciling. They skip the finished jobs."""

from __future__ import annotations

from dibs.brokers.postgres.editing import swap
from dibs.brokers.sql.gate.table import HEADER
from dibs.brokers.sql.reconciling import reading

_UNFINISHED = """dibs_states AS own, LATERAL (
    SELECT id, enqueued, expires, unknown_since, attempt, crashes, suspect, private, task, content_type, headers,
           properties, error, body
    FROM dibs_calls WHERE seq = own.seq LIMIT 1) AS call"""
# A call from a caller's transaction has no `keys` until a worker has merged it.
_KEYS = """coalesce(keys, CASE WHEN headers LIKE '%"dibs-keys"%' THEN dibs_keys_1(headers) END)"""

REPLACED = {
    reading.LAST_SEQ: swap(reading.LAST_SEQ, "dibs_jobs", "dibs_states"),
    reading.NEXT: swap(reading.NEXT, "dibs_jobs", "dibs_states"),
    reading.OUTLINES: swap(swap(reading.OUTLINES, "dibs_jobs", _UNFINISHED), HEADER, _KEYS),
    reading.WAITING: swap(reading.WAITING, "dibs_jobs", _UNFINISHED),
}
