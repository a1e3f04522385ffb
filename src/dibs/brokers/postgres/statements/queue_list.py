"""PostgreSQL's versions of the searches for queues."""

from __future__ import annotations

from dibs.brokers.postgres.editing import swap
from dibs.brokers.sql import queue_list
from dibs.brokers.tables import occupied
from dibs.brokers.tables.ledger import history

_UNLISTED = swap(queue_list.UNLISTED, "dibs_jobs", "dibs_states")
_EVERY_QUEUE = f"""
FROM (SELECT name, paused FROM dibs_queues UNION ALL SELECT name, 0 FROM ({_UNLISTED}) AS unlisted) AS every_queue
"""  # noqa: S608 -- of constants
_SEARCHES = history.UNCOUNTED, occupied.WITH_WAITING, occupied.WITH_DEAD

REPLACED = {
    queue_list.UNLISTED: _UNLISTED,
    **{search: swap(search, "dibs_jobs", "dibs_states") for search in _SEARCHES},
}


def with_unlisted(statement: str) -> str:
    """Return a query that reads the list of queues as if it were complete."""
    if statement == REPLACED[queue_list.UNLISTED]:
        return "SELECT '' WHERE false"
    return swap(statement, "FROM dibs_queues", _EVERY_QUEUE) if "FROM dibs_queues" in statement else statement
