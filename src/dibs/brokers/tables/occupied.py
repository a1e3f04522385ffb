"""Finds the queues that have jobs. It skips through an index, so neither empty queues nor long ones add work.

Begins and ends no transaction.
"""

from collections.abc import Collection

from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import DEAD, QUEUED

_DISTINCT = """
WITH RECURSIVE found (name) AS (
    SELECT (SELECT {column} FROM {table} WHERE {condition} ORDER BY {column} LIMIT 1)
    UNION ALL
    SELECT (SELECT {column} FROM {table} WHERE {condition} AND {column} > previous.name ORDER BY {column} LIMIT 1)
    FROM found AS previous WHERE previous.name IS NOT NULL)
SELECT name FROM found WHERE name IS NOT NULL
"""


def queues_in(table: str, column: str, condition: str = "TRUE") -> str:
    """Return a subquery with each queue of these rows once, as `name`. An index must begin with the column."""
    return f"({_DISTINCT.format(table=table, column=column, condition=condition)}) AS occupied"


def queues_with(*states: int) -> str:
    """Return a query with the `name` of each queue that has jobs in these states, which are queued or dead."""
    parts = [queues_in("dibs_jobs", "queue", f"state = {state}") for state in states]
    return " UNION ".join(f"SELECT name FROM {part}" for part in parts)  # noqa: S608 -- of constants


# Served by dibs_ready and dibs_by_due, and by dibs_dead.
WITH_WAITING, WITH_DEAD = queues_with(*QUEUED), queues_with(DEAD)


def read(connection: Connection, which: str, *, prefix: str, hidden: Collection[str]) -> list[str]:
    """Return the sorted, stored names for `WITH_WAITING` or `WITH_DEAD`. See `queries.scope` for the rest."""
    return sorted(name for (name,) in connection.execute(which) if name.startswith(prefix) and name not in hidden)
