"""`Flows` for RabbitMQ. Only the gate's leader has the state of flows, so it answers."""

import time
from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from dibs.brokers.contract import PurgeState
from dibs.brokers.flows.contract import Change, FlowSummary, Links, Member
from dibs.brokers.rabbitmq.gate.flows.listing import unpack
from dibs.brokers.rabbitmq.gate.operations import RabbitGate
from dibs.brokers.rabbitmq.gate.protocol import Answer, FlowPage, FlowRead, MemberQuery, Topic
from dibs.errors import BrokerBusy, BrokerError
from dibs.ledger.flow_info import FlowInfo, FlowStatus

#: Seconds that a new leader may take until it consumes the log, and between two checks.
_TAKEOVER_TIMEOUT, _CHECK_INTERVAL = 5.0, 0.05
#: The bytes of ids in one question. It fits a server that allows messages of 512 KiB.
_QUERY_BYTES = 500_000


class RabbitFlows:
    """The `Flows` of RabbitMQ."""

    def __init__(self, gate: RabbitGate) -> None:
        self._gate = gate
        self._context = gate.context

    def links(self, job_id: str) -> Links | None:
        """Ask the leader for a job's inputs and dependents. See `Flows.links`."""
        return self._ask("links", job_id).links

    def awaited(self, job_id: str) -> list[tuple[str, str]]:
        """Ask the leader which jobs a pending job waits for now. See `Flows.awaited`."""
        return self._ask(MemberQuery("awaited", [job_id])).awaited

    def reach(self, change: Change, ids: Collection[str]) -> int:
        """See `Flows.reach`. If the ids need several questions, a job may count once in each."""
        listed = list(ids)
        most = _QUERY_BYTES // (2 + max((len(each.encode()) for each in listed), default=0))
        queries = (MemberQuery(change, listed[at : at + most]) for at in range(0, len(listed), most))
        return sum(self._ask(query).reach for query in queries)

    def reach_of_purge(self, queue: str, states: Collection[PurgeState]) -> int:
        """See `Flows.reach_of_purge`. Delayed jobs cannot be purged."""
        return self._ask(MemberQuery("purge", [queue])).reach if "ready" in states else 0

    def summary(self, *, is_thorough: bool = False) -> FlowSummary:
        """Ask the leader for its counts. Without a leader, only `unread` is known. See `Flows.summary`."""
        del is_thorough  # the leader has an index, and always is
        unread, readers = self._measure_log()
        if not (unread or readers):
            return FlowSummary()
        if not readers or (answer := self._gate.ask("summary")) is None or answer.summary is None:
            return FlowSummary(unread=unread, has_reader=False)
        return replace(answer.summary, unread=self._depth(self._context.names.flow_log)[0])

    def newest(self, status: FlowStatus | None, most: int) -> list[FlowInfo]:
        """Ask the leader for the unfinished and recent flows. See `Flows.newest`."""
        return self._read(FlowRead(status, most)).flows

    def whole(self, job_id: str, most: int) -> tuple[FlowInfo, list[Member]] | None:
        """See `Flows.whole`. A large flow goes on while its pages are read."""
        first = self._read(FlowRead(name=job_id))
        if not first.flows:
            return None
        members: list[Member] = []
        if sum(first.flows[0].counts.values()) > most:
            return first.flows[0], members
        after: str | None = ""
        while after is not None:
            page = self._read(FlowRead(name=first.stored_id, after=after))
            members += unpack(page) if page.members else []
            after = page.next
        return (first.flows[0], members) if members else None

    def _read(self, read: FlowRead) -> FlowPage:
        deadline = time.monotonic() + min(_TAKEOVER_TIMEOUT, self._context.timeout)
        while True:
            page = self._ask(read).page
            if page.is_ready:
                return page
            if time.monotonic() >= deadline:
                raise BrokerBusy("A worker has taken over the flows, and is still reading them. Try again.")
            time.sleep(_CHECK_INTERVAL)

    def _ask(self, topic: Topic, job_id: str = "") -> Answer:
        unread, readers = self._measure_log()
        if not (unread or readers):
            return Answer("")
        if not readers or (answer := self._gate.ask(topic, job_id)) is None:
            raise BrokerError(
                f"No worker reads the log of flows, {self._context.names.flow_log!r}, so flows stand still. "
                "Start a worker."
            )
        return answer

    def _measure_log(self) -> tuple[int, int]:
        """Return the numbers of unread messages and of consumers. A leader that has just been elected gets time."""
        if not self._gate.is_in_use():
            return 0, 0
        names, deadline = self._context.names, time.monotonic() + min(_TAKEOVER_TIMEOUT, self._context.timeout)
        while True:
            unread, readers = self._depth(names.flow_log)
            if readers or not unread or time.monotonic() >= deadline or not self._depth(names.gate_reports)[1]:
                return unread, readers
            time.sleep(_CHECK_INTERVAL)

    def _depth(self, queue: str) -> tuple[int, int]:
        producer = self._context.producer()
        count = partial(producer.topology.probe.depth, name=queue)
        return producer.link.repeat(count, self._context.timeout, "looking for flows") or (0, 0)
