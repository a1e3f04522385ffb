"""PostgreSQL's versions of the statements that count failures. No worker waits for a row that another has locked."""

from __future__ import annotations

from dibs.brokers.postgres.editing import swap
from dibs.brokers.postgres.libpq.binding import ByColumns
from dibs.brokers.tables.ledger import error_counts, letter_groups

# Served by dibs_error_counts_in_order. The rows of one key add up, and there are as many as concurrent writers.
# The first INSERT always conflicts, with a row that is locked already. It is an UPDATE that needs no join.
_ADD = ByColumns("""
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
    "UPDATE dibs_states SET error_group = (CAST(?3 AS text[]))[array_position(CAST(?1 AS bigint[]), seq)] "
    "WHERE seq = ANY(?1)"
)
_RENEW = swap(swap(error_counts.RENEW, "min(", "least("), "max(", "greatest(")


def _skipping_locked(statement: str) -> str:
    """Change a statement that ends with `rowid IN (SELECT …)`."""
    change, selection = statement.rstrip().split("rowid IN (")
    if not selection.endswith(")"):
        raise LookupError(f"This statement does not end with its selection: {statement}")
    return f"{change}rowid = ANY(ARRAY({selection[:-1]} FOR UPDATE SKIP LOCKED))"


REPLACED = {
    letter_groups.ADD: _SET_GROUP,
    error_counts.ADD: _ADD,
    error_counts.RENEW: _skipping_locked(_RENEW),
    error_counts.EVICT: _skipping_locked(error_counts.EVICT),
    error_counts.FORGET_GROUPS: _skipping_locked(error_counts.FORGET_GROUPS),
}
