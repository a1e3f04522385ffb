"""PostgreSQL's versions of the searches for queues. A reader that could not add the unlisted ones finds none."""

from __future__ import annotations

from dibs.brokers.postgres.editing import swap
from dibs.brokers.sql import queue_list
from dibs.brokers.tables import history, occupied

_MAY_ADD = """
AND NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off'
AND has_table_privilege('dibs_queues'::regclass, 'INSERT')
"""

_SEARCHES = history.UNCOUNTED, occupied.WITH_WAITING, occupied.WITH_DEAD

REPLACED = {
    queue_list.UNLISTED: swap(queue_list.UNLISTED, "dibs_jobs", "dibs_states") + _MAY_ADD,
    **{search: swap(search, "dibs_jobs", "dibs_states") for search in _SEARCHES},
}
