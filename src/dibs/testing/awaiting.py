"""Runs the job whose result another job waits for.

It skips the backlog, in which each job that waits would deepen the stack.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from dibs.brokers.memory.engine import MemoryEngine
from dibs.brokers.memory.session import MemoryWorkerSession, OrderedJobTable
from dibs.brokers.rates import interval_us
from dibs.brokers.sql.claimed_rows import Claim
from dibs.brokers.sql.consumer.consumer import SqlConsumer
from dibs.brokers.sql.job_table import QueueHead
from dibs.brokers.sqlite.tables.job_table import CLAIMED, read_claim
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.states import READY
from dibs.model.headers import FLOW
from dibs.model.keys import read_keys
from dibs.model.message import Delivery, Message
from dibs.outcome import Released
from dibs.testing.history import RecordedJob

#: As a number of jobs to claim: all. The gate adds to it, so `sys.maxsize` would overflow in SQLite.
_ALL = 2**32
# Served by the index of the ids.
_READY = f"SELECT {CLAIMED} FROM dibs_jobs WHERE id = ? AND +state = {READY}"  # noqa: S608 -- of constants


class AwaitingConsumer(SqlConsumer):
    """Delivers the awaited job if it can start. While it is blocked or pending, delivers other jobs."""

    def __init__(self, engine: MemoryEngine, queues: Sequence[str], awaited: RecordedJob) -> None:
        self._table = _AwaitingJobTable(queues)
        self._awaited = awaited
        session = MemoryWorkerSession(engine.database, engine.notifier, queues, self._table)
        super().__init__(session, queues, prefix="")

    def receive(self, limit: int) -> Sequence[Delivery]:
        with self._session.read():
            job, status = self._awaited.read()
            if status not in ("ready", "pending"):
                return super().receive(0)
            self._table.only = job if status == "ready" and read_keys(job.headers) is None else None
            if self._table.only is not None and (found := super().receive(limit)):
                return found
            self._table.only = None
            startable = sorted(super().receive(_ALL), key=lambda delivery: _distance(delivery.message, job))
            if others := startable[limit:]:
                self.settle([(delivery, Released()) for delivery in others])
                self._return_starts(others)
            return startable[:limit]

    def _return_starts(self, released: Sequence[Delivery]) -> None:
        """Give a rate back the starts of jobs that were taken only to find the awaited one."""
        jobs = filter(None, (read_keys(each.message.headers) for each in released))
        rated = [keys for job in jobs for keys in job.limits if keys.rate]
        table, connection = self._table.gate.rates, self._session.connection
        with self._session.write():
            states = table.read(connection, {keys.limit_key for keys in rated})
            for keys in rated:
                if (state := states.get(keys.limit_key)) is not None:
                    paid_us = interval_us(keys.own_terms, keys.cost)
                    states[keys.limit_key] = replace(state, free_at_us=state.free_at_us - paid_us)
            table.forget(connection, states)  # ends the timers of their wait queues
            table.wake_joint(connection)
            table.store(connection, states)


def _distance(message: Message, awaited: Message) -> int:
    """Rank the awaited job first, and then the other jobs of its flow."""
    if message.id == awaited.id:
        return 0
    return 1 if FLOW in awaited.headers and message.tags.get(FLOW) == awaited.tags.get(FLOW) else 2


class _AwaitingJobTable(OrderedJobTable):
    #: The consumer chooses among all jobs that can start.
    most_bytes = _ALL
    #: If set, no other job is offered.
    only: Message | None = None

    def peek(self, connection: Connection, queues_json: str) -> list[QueueHead]:
        heads = super().peek(connection, queues_json)
        if self.only is None:
            return heads
        return [head._replace(has_parked=0) for head in heads if head.queue == self.only.queue]

    def read_ready(self, connection: Connection, queue: str, limit: int) -> Claim:
        if self.only is None:
            return super().read_ready(connection, queue, limit)
        return read_claim(connection, _READY, (self.only.id,), self.most_bytes)
