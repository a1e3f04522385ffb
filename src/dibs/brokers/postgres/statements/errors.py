"""PostgreSQL's versions of the statements that count failures. No worker waits for a row that another has locked."""

from __future__ import annotations

from dibs.brokers.tables import error_counts

# Served by dibs_error_counts_in_order. The rows of one key add up, and there are as many as concurrent writers.
_ADD = """
WITH added AS (
    UPDATE dibs_error_counts SET dead = dead + :dead, retried = retried + :retried,
        earliest = least(earliest, :earliest), latest = greatest(latest, :latest)
    WHERE rowid = (
        SELECT rowid FROM dibs_error_counts WHERE span = :span AND start = :start AND queue = :queue AND id = :id
        LIMIT 1 FOR UPDATE SKIP LOCKED)
    RETURNING 1)
INSERT INTO dibs_error_counts (span, start, queue, id, dead, retried, earliest, latest)
SELECT :span, :start, :queue, :id, :dead, :retried, :earliest, :latest WHERE NOT EXISTS (SELECT FROM added)
"""


def _skipping_locked(statement: str) -> str:
    """Change a statement that ends with `rowid IN (SELECT …)`."""
    change, selection = statement.rstrip().removesuffix(")").split("rowid IN (")
    return f"{change}rowid = ANY(ARRAY({selection} FOR UPDATE SKIP LOCKED))"


REPLACED = {
    error_counts.ADD: _ADD,
    error_counts.RENEW: _skipping_locked(error_counts.RENEW).replace("min(", "least(").replace("max(", "greatest("),
    error_counts.EVICT: _skipping_locked(error_counts.EVICT),
    error_counts.FORGET_GROUPS: _skipping_locked(error_counts.FORGET_GROUPS),
}
