"""`Flows` for RabbitMQ. Only the gate's owner has the state of flows, so it answers."""

from __future__ import annotations

import time
from functools import partial

from msgspec.structs import replace

from dibs.brokers.flows.contract import FlowSummary, Links
from dibs.brokers.rabbitmq.gate.operations import RabbitGate
from dibs.errors import BrokerError

#: Seconds that a new owner may take until it consumes the log, and between two checks.
_TAKEOVER_TIMEOUT, _CHECK_INTERVAL = 5.0, 0.05


class RabbitFlows:
    """See `Flows`."""

    def __init__(self, gate: RabbitGate) -> None:
        self._gate = gate
        self._context = gate.context

    def links(self, job_id: str) -> Links | None:
        """Ask the owner for a job's inputs and dependents. See `Flows.links`."""
        unread, readers = self._look_at_log()
        if not (unread or readers):
            return None
        if not readers or (answer := self._gate.ask("links", job_id)) is None:
            raise BrokerError(
                f"No worker reads the log of flows, {self._context.names.flow_log!r}, so flows stand still. "
                "Start a worker, and stop all workers of dibs 0.2.0."
            )
        return answer.links

    def summary(self) -> FlowSummary:
        """Ask the owner for its counts. Without an owner, only `unread` is known. See `Flows.summary`."""
        unread, readers = self._look_at_log()
        if not (unread or readers):
            return FlowSummary()
        if not readers or (answer := self._gate.ask("summary")) is None or answer.summary is None:
            return FlowSummary(unread=unread, has_reader=False)
        return replace(answer.summary, unread=self._depth(self._context.names.flow_log)[0])

    def _look_at_log(self) -> tuple[int, int]:
        """Return the numbers of unread messages and of consumers. An owner that has just been elected gets time."""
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
        return producer.link.run(count, self._context.timeout, "looking for flows") or (0, 0)
