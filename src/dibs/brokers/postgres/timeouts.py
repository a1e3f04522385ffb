"""How much longer the client and the server wait for each other in a transaction with many jobs."""

from __future__ import annotations

from dibs.brokers.tables.connection import Connection

#: Seconds for each 1,000 jobs.
_PER_THOUSAND = 1
_WAIT_LONGER = """
SELECT set_config(name, (date_part('epoch', CAST(current_setting(name) AS interval)) + ?) || 's', true)
FROM CAST('idle_in_transaction_session_timeout' AS text) AS name
"""


def seconds_for(jobs: int) -> int:
    """Return the additional time for this number of jobs."""
    return jobs // 1000 * _PER_THOUSAND


def extend(connection: Connection, jobs: int) -> int:
    """Make the server wait longer in the open transaction, and return the seconds. Few jobs cost no statement."""
    if seconds := seconds_for(jobs):
        connection.execute(_WAIT_LONGER, (seconds,))
    return seconds
