"""SQLite's fast path for workers: records finished jobs, reads the queues' heads and claims, in one transaction.

It bypasses `Transaction`, so it declines whatever has a consequence other than statistics and wake-ups.
"""

import msgspec

from dibs.brokers.sql import claimed_rows
from dibs.brokers.sql.job_table import Exchange
from dibs.brokers.sql.ledger import runs
from dibs.brokers.sqlite.tables.job_table import HEADS, JOBS, PEEK
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.ledger import queue_stats
from dibs.model.message import now_ms

_PEEK_ONE = HEADS.format(queues="(SELECT ? AS value)")
_ANY_CANCEL = "SELECT 1 FROM dibs_cancels LIMIT 1"


class Declined(Exception):
    """An exchange needs the ordinary settle and claim. Its transaction must be rolled back."""


def exchange(connection: Connection, request: Exchange) -> tuple[str, claimed_rows.Claim]:
    """Run the statements of `WorkerSession.exchange`, or raise `Declined`. Return a queue and its claim."""
    if len(request.queues) == 1:
        heads = connection.execute(_PEEK_ONE, request.queues)
    else:
        heads = connection.execute(PEEK, (msgspec.json.encode(request.queues).decode(),))
    ready, now = None, now_ms()
    for queue, has_ready, due, has_parked, has_pauses in heads.fetchall():
        if has_parked or has_pauses or (has_ready and ready is not None):
            raise Declined
        if has_ready:
            ready = queue
        if due is not None and (request.due is None or due < request.due):
            request.due = due
    if request.due is not None and request.due <= now:
        raise Declined
    if request.batch.total:
        _record(connection, request)
    if ready is None or not request.limit:
        return "", claimed_rows.Claim(())
    return ready, JOBS.claim(connection, ready, request.receipt, request.limit)


def _record(connection: Connection, request: Exchange) -> None:
    """Finish and count the jobs of an exchange. Cancel requests and lost jobs need `Transaction.settle`."""
    batch = request.batch
    if connection.execute(_ANY_CANCEL).fetchall():
        raise Declined
    if JOBS.finish(connection, batch.finished, request.worker) < batch.total:
        raise Declined
    if batch.logs:
        runs.store_logs(connection, batch.logs)
    request.uncounted = queue_stats.add(connection, request.sums)
