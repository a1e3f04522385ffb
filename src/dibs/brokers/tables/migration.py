"""The part of the migration that is the same for SQLite and PostgreSQL. Each engine has the rest.

Its statements take the tables with today's columns, and with the rows that dibs 0.7.0 and earlier have stored.
"""
# ruff: noqa: S608 -- built from constants

from dibs.brokers.tables.states import DELAYED, PARKED, PENDING, STALLED
from dibs.model.headers import JOURNAL

#: Each with its name up to dibs 0.7.0, and its name since.
RENAMED_TABLES = (("dibs_steps", "dibs_members"), ("dibs_picture_steps", "dibs_picture_members"))
#: The same, each after its table.
RENAMED_COLUMNS = (
    ("dibs_queues", "paused", "is_paused"),
    ("dibs_owners", "namespace", "owner"),
    ("dibs_pauses", "task", "name"),
    ("dibs_limits", "worker", "declared_by"),
    ("dibs_schedules", "name", "schedule"),
    ("dibs_audit", "acted", "acted_at"),
    ("dibs_workers", "lock", "liveness"),
    ("dibs_catalogs", "member", "registration"),
    ("dibs_flows", "steps", "members"),
)

#: A parked job was stored as delayed, with the year 3000 added to its time. Two later times marked the other states.
YEAR_3000 = 32_503_680_000_000
PENDING_MARK, STALLED_MARK = 2 * YEAR_3000 - 1, 2 * YEAR_3000 - 2
#: Takes a table with the columns `state` and `due`. A job kept its mark when it was cancelled, or held for a move.
NAME_STATES = f"""
UPDATE {{}} SET
    state = CASE WHEN state <> {DELAYED} THEN state WHEN due = {PENDING_MARK} THEN {PENDING}
                 WHEN due = {STALLED_MARK} THEN {STALLED} ELSE {PARKED} END,
    due = CASE WHEN due < {STALLED_MARK} THEN due - {YEAR_3000} END
WHERE due >= {YEAR_3000}"""

#: The rows of `dibs_limits`, with those of `dibs_terms`. A rate that was set by hand read "5.0" or "5.0_60000".
MERGED_LIMITS = f"""
SELECT namespace, declared_by, name, max(running) AS running, max(terms) AS terms FROM (
    SELECT namespace, declared_by, name, running, NULL AS terms FROM dibs_limits
    UNION ALL
    SELECT namespace, worker, name, NULL,
           CASE WHEN worker = {2**63 - 1} THEN '{{"rate":' || replace(terms, '_', ',"per":') || '}}' ELSE terms END
    FROM dibs_terms) AS twins
GROUP BY namespace, declared_by, name"""

#: Takes the function that finds a text in another. A pass of one queue had the namespace "shop.#queue". It counted
#: only while a seal, "shop.##", matched the task's common row. Its jobs are now read once more.
SPLIT_PASSES = (
    "DELETE FROM dibs_passes WHERE namespace LIKE '%##'",
    """UPDATE dibs_passes SET
    namespace = substr(namespace, 1, {0}(namespace, '#') - 1), queue = substr(namespace, {0}(namespace, '#') + 1),
    declaration = '?', ordering = '', position = 0, last_seq = NULL
WHERE namespace LIKE '%#%'""",
)

#: Takes the table with the jobs' headers. Version 0.6.0 deleted jobs without their journals, and reused their ids.
DELETE_VOID_JOURNALS = f"""
DELETE FROM dibs_journal WHERE NOT EXISTS (SELECT 1 FROM {{}} WHERE id = job AND headers LIKE '%"{JOURNAL}":%')"""
