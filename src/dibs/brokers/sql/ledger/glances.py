"""What the handle of a job asks for, in one statement: its status, or how it ended.

It follows a merge and knows another app's queue. It reads no arguments. A large result takes a `download`.
"""

from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from typing import NamedTuple

from dibs.brokers.sql.app_scope import IS_UNCLAIMED, AppScope
from dibs.brokers.sql.engine import Engine
from dibs.brokers.sql.failover import repeatable
from dibs.brokers.sql.gate import merges
from dibs.brokers.sql.ledger.watchers import FORGOTTEN
from dibs.brokers.tables import queries
from dibs.brokers.tables.connection import Connection
from dibs.ledger.job_info import ENDED, Ending, Status
from dibs.outcome import LARGE_RESULT_BYTES

# Served by the index of the ids and by primary keys. It ends with the columns of `queries.to_ending`.
GLANCE = f"""
SELECT id, queue,
       CASE WHEN queue LIKE '%.%' THEN (SELECT 1 FROM dibs_queues WHERE name = queue AND {IS_UNCLAIMED}) END,
       due, state, private, task, length(result),
       CASE WHEN :with_ending = 1 AND length(result) <= {LARGE_RESULT_BYTES} THEN result END, note, reason,
       CASE WHEN :with_ending = 1 THEN coalesce(death_error, error) END
FROM dibs_jobs WHERE seq = coalesce(
    (SELECT seq FROM dibs_jobs WHERE id = :id),
    (SELECT seq FROM dibs_jobs WHERE id = (SELECT job FROM dibs_merges WHERE call = :id)))
"""  # noqa: S608 -- of constants
# Served by the same. It has a row if one of these jobs has a result that `GLANCE` leaves out.
ANY_LARGE = f"""
SELECT 1 FROM dibs_jobs WHERE length(result) > {LARGE_RESULT_BYTES} AND seq IN (
    SELECT seq FROM dibs_jobs WHERE id IN (
    SELECT value FROM json_each(?1)
    UNION ALL SELECT job FROM dibs_merges WHERE call IN (SELECT value FROM json_each(?1))))
"""  # noqa: S608 -- of constants

type Snapshots = Callable[[], AbstractContextManager[Connection]]


class Glance(NamedTuple):
    """The result of `read`."""

    #: Of the job that does the work, if the call was merged.
    id: str
    status: Status
    #: None if the job is unfinished, or if it was not asked for.
    ending: Ending | None


def read(engine: Engine, scope: AppScope, job_id: str, *, with_ending: bool, is_ours: bool = False) -> Glance | None:
    """Return None if the app has no such job. A job that `is_ours` counts in any queue of the namespace."""
    rows = engine.query(GLANCE, {"id": job_id, "prefix": scope.prefix, "with_ending": int(with_ending)})
    if not rows:
        return None
    found, queue, is_unclaimed, due, *values = rows[0]
    if not queue.startswith(scope.prefix) or (is_unclaimed and not is_ours and scope.foreign_among([queue])):
        return None
    status = queries.to_status(values[0], due, engine.now())
    ending = queries.to_ending(values) if with_ending and status in ENDED else None
    if ending is not None and ending.is_cut:
        ending = download(engine.long_snapshot, [found], prefix=scope.prefix)[found]
    return Glance(found, status, ending)


@repeatable
def download(long_snapshot: Snapshots, ids: Collection[str], *, prefix: str) -> dict[str, Ending | None]:
    """Return the whole endings of jobs whose results were cut. See `Engine.long_snapshot`."""
    with long_snapshot() as connection:
        return dict.fromkeys(ids, FORGOTTEN) | merges.outcomes(connection, ids, prefix=prefix, missing=FORGOTTEN)
