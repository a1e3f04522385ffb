"""Ends the transactions of clients that have vanished in the middle of a message. No timeout of the server does.

On a direct connection, the server's own TCP probes find such a client. A pooler answers those. There each transaction
of dibs holds a mark, and workers and blocked producers end the marked ones that are stuck. An application's own
transaction has no mark.
"""
# ruff: noqa: S608 -- built from constants

from dibs.brokers.tables.connection import Connection
from dibs.errors import AccessRefused

#: The server gives up a silent client after 20 seconds, so later than a worker's lease ends.
PROBES = {
    "tcp_keepalives_idle": "10",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "5",
    "tcp_user_timeout": "20000",
}
#: Seconds that the rest of a statement may take to arrive, and those that each whole MB of it adds.
ALLOWANCE, _PER_MEGABYTE = 15, 10
MEGABYTE = 1_000_000
#: The first key of the mark, which is a shared advisory lock. Its second key is the allowance.
_MARK = 1684628084
#: Whether the role may set it.
MAY_MARK = "has_function_privilege('pg_catalog.pg_advisory_xact_lock_shared(integer, integer)', 'EXECUTE')"

# A transaction that has locked nothing harms nobody, and may be a slow upload.
_END = f"""
SELECT pg_terminate_backend(pid) FROM pg_stat_activity AS stuck
WHERE CASE WHEN state = 'active' AND wait_event = 'ClientRead' AND datname = current_database()
    AND pg_has_role(usesysid, 'USAGE') THEN clock_timestamp() - query_start > interval '1 s' * (
        SELECT max(CAST(objid AS bigint)) FROM pg_locks
        WHERE pid = stuck.pid AND locktype = 'advisory' AND classid = {_MARK} AND objsubid = 2)
    AND (backend_xid NOTNULL OR EXISTS (
        SELECT FROM pg_locks WHERE pid = stuck.pid AND locktype = 'advisory' AND classid <> {_MARK})) END
"""
# Each reading of pg_stat_activity costs as much as there are connections, so a fleet leaves it to its newest two.
_IF_NEWEST = " AND NOT EXISTS (SELECT FROM dibs_workers WHERE id > ? ORDER BY id OFFSET 1)"


def mark(size: int = 0) -> str:
    """Return the call that marks a transaction, whose next statement has this many bytes."""
    return f"pg_advisory_xact_lock_shared({_MARK}, {ALLOWANCE + size // MEGABYTE * _PER_MEGABYTE})"


def end_stuck(connection: Connection, worker: int | None = None) -> bool:
    """End the marked transactions that are stuck. False: the role may not. Call this outside a transaction."""
    try:
        if worker is None:
            connection.execute(_END).fetchall()
        else:
            connection.execute(_END + _IF_NEWEST, (worker,)).fetchall()
    except AccessRefused:
        return False
    return True
