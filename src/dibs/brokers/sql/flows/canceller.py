"""Works off the backlog of cancels, one short transaction at a time. See `cancel_backlog`."""

from collections.abc import Iterable
from functools import partial

from dibs.brokers.sql.engine import Engine, Session
from dibs.brokers.sql.failover import repeatable
from dibs.brokers.sql.flows import cancel_backlog
from dibs.brokers.sql.transitions import Transaction, transaction
lazy from dibs.brokers.sql.flows.transitions import Walk


def complete_cancels(engine: Engine, flows: Iterable[str]) -> None:
    """Work off the backlogs of these flows. Other threads get the session between the batches."""
    for flow in flows:
        _complete(engine, flow)


@repeatable
def _complete(engine: Engine, flow: str) -> None:
    canceller, has_more = Canceller(flow, is_caller=True), True
    while has_more:
        with engine.session() as session:
            has_more = canceller.step(session)


class Canceller:
    """Works for one flow. Unless it is the caller of a cancel, it yields to other cancellers."""

    def __init__(self, flow: str, *, is_caller: bool) -> None:
        self._flow = flow
        self._is_caller = is_caller
        self._walk: Walk | None = None

    def step(self, session: Session) -> bool:
        """Run one batch. Return False if there was nothing to do."""
        if self._walk is not None:
            with session.read():  # reading all inputs takes too long for a write transaction
                self._walk.cancellation.read(Transaction(session.connection, session.jobs).flows().table)
        return session.deleting(partial(self._write, session), cancel_backlog.BATCH)

    def _write(self, session: Session, most: int) -> bool:
        walk, self._walk = self._walk, None  # a rollback makes it invalid
        with transaction(session, size=most * 512) as changing:
            flows = changing.flows()
            if not flows.lock(self._flow, waits=self._is_caller or walk is not None):
                return False
            if walk is not None:
                flows.continue_walk(walk, most)
            else:
                walk = flows.begin_walk(self._flow, yields=not self._is_caller)
            has_worked = walk is not None or flows.continue_backlog(self._flow, most)
        if walk is not None and walk.cancellation.has_more:
            self._walk = walk
        return has_worked
