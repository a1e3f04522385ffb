"""Corrects the transaction ids of jobs that were restored from a dump, or replicated from another server.

Those ids may lie far in this server's future. New jobs would then overtake the restored ones, and each claim would
read all delayed and parked ones as if they had just arrived. No other visible row has an id beyond the snapshot.
"""

from collections.abc import Iterator, Sequence

from dibs.brokers.postgres.libpq.connection import PostgresConnection
from dibs.brokers.tables.states import DELAYED, READY

#: The most rows that one transaction changes in each index.
_BATCH = 5000

_FUTURE = "(SELECT pg_snapshot_xmax(pg_current_snapshot()))"
# Served by dibs_ready, dibs_newly_delayed and dibs_waiting_news. The new id is that of a running transaction, so no
# worker's bookmark has passed it.
_CORRECTIONS = (
    f"""
    UPDATE dibs_states SET xid = pg_current_xact_id() WHERE ctid = ANY (ARRAY(
        SELECT place FROM unnest(CAST(?1 AS text[])) AS q, generate_series(19, 0, -1) AS wanted, LATERAL (
            SELECT ctid AS place FROM dibs_states
            WHERE state = {READY} AND queue = q AND lane = wanted AND xid >= {_FUTURE}
            ORDER BY xid, seq LIMIT ?2 FOR UPDATE SKIP LOCKED) AS restored
        LIMIT ?2))
    """,  # noqa: S608 -- of constants
    f"""
    UPDATE dibs_states SET xid = pg_current_xact_id() WHERE ctid = ANY (ARRAY(
        SELECT place FROM unnest(CAST(?1 AS text[])) AS q, LATERAL (
            SELECT ctid AS place FROM dibs_states
            WHERE state = {DELAYED} AND queue = q AND xid >= {_FUTURE}
            ORDER BY xid LIMIT ?2 FOR UPDATE SKIP LOCKED) AS restored
        LIMIT ?2))
    """,  # noqa: S608 -- of constants
    f"""
    UPDATE dibs_waiting SET xid = pg_current_xact_id() WHERE ctid = ANY (ARRAY(
        SELECT found FROM unnest(CAST(?1 AS text[])) AS q, LATERAL (
            SELECT ctid AS found FROM dibs_waiting WHERE of_queue = q AND xid >= {_FUTURE}
            ORDER BY xid LIMIT ?2 FOR UPDATE SKIP LOCKED) AS restored
        LIMIT ?2))
    """,  # noqa: S608 -- of constants
)


def correct(connection: PostgresConnection, queues: Sequence[str]) -> Iterator[None]:
    """Correct the jobs of these queues, and yield after each batch. Without such jobs, it takes one round trip."""
    while True:
        with connection.transaction():
            cursors = [connection.execute(statement, (list(queues), _BATCH)) for statement in _CORRECTIONS]
        if not any(cursor.rowcount for cursor in cursors):
            return
        yield
