"""The gate's report, and the scheduler's view of the workers."""

from __future__ import annotations

from dibs.brokers.sql import scheduler
from dibs.brokers.sql.gate import report
from dibs.brokers.sql.gate.table import HEADER

_JOIN = """
WITH counted AS (
    INSERT INTO dibs_schedulers AS known SELECT CAST(?1 AS text), 1 WHERE CAST(?1 AS text) IS NOT NULL
    ON CONFLICT (namespace) DO UPDATE SET joined = known.joined + 1)
UPDATE dibs_workers SET schedules_namespace = CAST(?1 AS text), schedules = ?2 WHERE id = ?3
"""
# Served by dibs_schedules_wake and dibs_schedules_rewind.
_PEEK = """
SELECT (SELECT min(wake) FROM dibs_schedules WHERE namespace = ?1),
       (SELECT max(rewind) FROM dibs_schedules WHERE namespace = ?1),
       CASE WHEN EXISTS (SELECT 1 FROM dibs_schedules WHERE namespace = ?1) THEN
           (SELECT string_agg(id || ':' || (schedules_namespace IS NOT DISTINCT FROM ?1), ',' ORDER BY id)
            FROM dibs_workers) || '/' || coalesce((SELECT joined FROM dibs_schedulers WHERE namespace = ?1), 0) END
"""

REPLACED = {
    **{each: each.replace(HEADER, "dibs_keys_1(headers)") for each in (report.RUNNING, report.WAITING, report.ONE)},
    scheduler.JOIN: _JOIN,
    scheduler.PEEK: _PEEK,
}
