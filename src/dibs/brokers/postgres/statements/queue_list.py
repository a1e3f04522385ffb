"""PostgreSQL's version of the search for unlisted queues. It finds none for a reader that could not add them."""

from __future__ import annotations

from dibs.brokers.sql import queue_list

_MAY_ADD = """
AND NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off'
AND has_table_privilege('dibs_queues'::regclass, 'INSERT')
"""

REPLACED = {queue_list.UNLISTED: queue_list.unlisted_in("dibs_states") + _MAY_ADD}
