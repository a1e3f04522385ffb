"""Deletes the waiting jobs of a queue, in batches, so that other writers are not blocked."""

from __future__ import annotations

from functools import partial
from typing import Literal

from dibs.brokers.contract import PurgeState
from dibs.brokers.sql.admin.dead_letters import BATCH, LAST_SEQ, write_batch
from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.sql.failover import repeatable
from dibs.brokers.sql.flows.canceller import complete_cancels
from dibs.brokers.sql.job_table import Cutoff
from dibs.brokers.sql.transitions import transaction
from dibs.model.message import now_ms


def purge(engine: Engine, queue: str, state: PurgeState | Literal["all"], *, before: int | None, prefix: str) -> int:
    """See `Broker.purge`. `queue` is the stored name."""
    cutoff = _read_cutoff(engine) if before is None else Cutoff(before - now_ms() + engine.now(), 0)
    backlogs: set[str] = set()

    def delete_batch(state: PurgeState, session: Session, most: int) -> tuple[int, int]:
        with transaction(session, prefix, size=most * 512) as changing:
            purged = changing.purge(queue, state, most, cutoff)
        backlogs.update(changing.changes.cancel_backlogs)
        return purged, most

    def delete(state: PurgeState) -> int:
        count, deleted, most = 0, BATCH, BATCH
        while deleted == most:
            deleted, most = write_batch(engine, partial(delete_batch, state), min(2 * most, BATCH))
            count += deleted
        return count

    if state == "all":
        total = 0
        # Pending jobs count as delayed. They go first, or the purge of their inputs would cancel or release them.
        # A ready job that fails meanwhile is delayed in the next round.
        while count := delete("delayed") + delete("ready"):
            total += count
    else:
        total = delete(state)
    if total:
        with engine.session() as session:
            session.erase_deleted()
    complete_cancels(engine, backlogs)
    return total


@repeatable
def _read_cutoff(engine: Engine) -> Cutoff:
    with engine.session() as session, session.read():
        (seq,) = session.connection.execute(LAST_SEQ).fetchone()
    return Cutoff(engine.now(), seq)
