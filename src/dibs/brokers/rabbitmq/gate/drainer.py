"""Takes waiting jobs out of the gate, for a move or a purge.

To the leader, a drainer is a worker whose jobs need no keys. If it dies, the jobs that it has not ended wait again.
"""

import asyncio
import contextlib
import time
from collections.abc import Collection, Sequence
from functools import partial

from msgspec.structs import replace

from dibs.brokers.contract import PurgeState
from dibs.brokers.move_contract import BATCH
from dibs.brokers.rabbitmq.amqp.background import wait_at_most
from dibs.brokers.rabbitmq.amqp.connection import AmqpConnection
from dibs.brokers.rabbitmq.amqp.election import CandidateLink
from dibs.brokers.rabbitmq.gate.consumer.reporter import Reporter
from dibs.brokers.rabbitmq.gate.context import GateContext
from dibs.brokers.rabbitmq.gate.leader.leader import GateLeader
from dibs.brokers.rabbitmq.gate.protocol import FOREIGN_LEADER, PROTOCOL, Assignment, Offer, Report, WorkOrder
from dibs.errors import BrokerError, BrokerUnavailable

#: Seconds that a takeover may last while its leader keeps sending orders, and between checks for errors.
_TAKEOVER_TIMEOUT, _CHECK_INTERVAL = 300.0, 0.1
_DOING = "taking unique and limited jobs"


class Drainer:
    """One pass over the jobs of some queues. Used by one thread. Its methods raise a `BrokerError`."""

    def __init__(
        self,
        context: GateContext,
        leader: GateLeader,
        queues: Sequence[str],
        state: PurgeState,
        *,
        flows: bool = False,
    ) -> None:
        """Connect. `leader` becomes the leader if no worker runs. See `Offer` for `flows`."""
        self._timeout = context.timeout
        self._leader = leader
        self._offer = Offer(list(queues), takes=state, flows=flows)
        self._batch: list[Assignment] = []
        self._is_over = self._is_lost = False
        self._last_order_at, self._leader_protocol = 0.0, PROTOCOL
        self._news = asyncio.Event()
        #: The tokens of jobs that may already be stored elsewhere. The next move detects them by their `returns`.
        self.doubtful: set[str] = set()
        self._reporter = Reporter(context, self)
        self._link = CandidateLink(context.address, "gate-taker", self._reporter.serve)

    def take(self) -> list[Assignment]:
        """Return the next batch. An empty batch means that no jobs are left."""
        return self._link.run(self._take, _TAKEOVER_TIMEOUT, _DOING)

    def end(self, jobs: Collection[Assignment]) -> None:
        """Delete jobs permanently."""
        self._link.run(partial(self._end, jobs), self._timeout, _DOING)

    def close(self) -> None:
        """Release the jobs that have not ended, and disconnect."""
        if self._reporter.is_connected:
            with contextlib.suppress(BrokerError):  # the leader notices the lost inbox
                self._link.run(self._leave, self._timeout, _DOING)
        self._link.close()

    # The methods below run on the I/O thread.

    def offer(self) -> Offer:
        return self._offer

    def on_order(self, order: WorkOrder, jobs: Sequence[Assignment]) -> None:
        if jobs:
            self._batch += jobs
            self._offer = replace(self._offer, room=0)
        self._is_over, self._last_order_at = order.has_more is False, time.monotonic()
        self._leader_protocol = order.protocol
        self._news.set()

    def on_connection(self, *, is_open: bool) -> None:
        self._is_lost |= not is_open

    def on_stored(self, report: Report) -> None:
        """Do nothing: `_take` waits for its reports."""

    def on_silence(self) -> None:
        """Do nothing: each step has its own timeout."""

    async def _take(self, _: AmqpConnection) -> list[Assignment]:
        self._offer, self._last_order_at = replace(self._offer, room=BATCH), time.monotonic()
        self._reporter.report_soon()
        while self._leader_protocol == PROTOCOL and not (self._batch or self._is_over):
            if error := self._link.error or self._leader.link.error:
                raise error
            if self._is_lost or time.monotonic() - self._last_order_at > self._timeout:
                raise BrokerUnavailable(f"{self._link.location} stopped answering while {_DOING}. Try again.")
            self._news.clear()
            await wait_at_most(self._news, _CHECK_INTERVAL)
        if self._leader_protocol != PROTOCOL:
            raise BrokerError(FOREIGN_LEADER.format(self._leader_protocol))
        async with asyncio.timeout(self._timeout):
            await self._reporter.flush()  # so that the batch is doubtful if this process is killed
        batch, self._batch = self._batch, []
        return batch

    async def _end(self, jobs: Collection[Assignment], _: AmqpConnection) -> None:
        for job in jobs:
            self._reporter.worker_state.end(job.token)
        await self._reporter.flush()

    async def _leave(self, connection: AmqpConnection) -> None:
        self._offer, worker_state = Offer(), self._reporter.worker_state
        for token in worker_state.holds.keys() - self.doubtful:
            worker_state.give_back(token)
        await self._reporter.leave(connection)
