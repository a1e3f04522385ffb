"""Changes how long one transaction waits: for locks, and for the other side if it has many jobs."""

from dibs.brokers.tables.connection import Connection

#: Seconds for each 1,000 jobs.
_PER_THOUSAND = 1
_WAIT_LONGER = """
SELECT set_config(name, (date_part('epoch', CAST(current_setting(name) AS interval)) + ?) || 's', true)
FROM CAST('idle_in_transaction_session_timeout' AS text) AS name
"""
_LIMIT_WAITS = "SELECT set_config('lock_timeout', ?, true)"


def to_setting(seconds: float) -> str:
    """Return the value for a timeout of the server."""
    return f"{max(1, round(seconds * 1000))}ms"  # 0 would mean no limit


def limit_waits(connection: Connection, seconds: float) -> None:
    """Set the time that the open transaction waits for a lock."""
    connection.execute(_LIMIT_WAITS, (to_setting(seconds),))


def seconds_for(jobs: int) -> int:
    """Return the additional time for this number of jobs."""
    return jobs // 1000 * _PER_THOUSAND


def extend(connection: Connection, jobs: int) -> int:
    """Make the server wait longer in the open transaction, and return the seconds. Few jobs cost no statement."""
    if seconds := seconds_for(jobs):
        connection.execute(_WAIT_LONGER, (seconds,))
    return seconds
