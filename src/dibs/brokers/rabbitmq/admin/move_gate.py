"""The gate as a part of a move's source: the unique and limited jobs that wait."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Generator, Sequence

from dibs.brokers.contract import PurgeState
from dibs.brokers.move_contract import MoveItem, apart
from dibs.brokers.rabbitmq.gate.drainer import Drainer
from dibs.brokers.rabbitmq.gate.flows.report import RabbitFlows
from dibs.brokers.rabbitmq.gate.leader.leader import GateLeader
from dibs.brokers.rabbitmq.gate.operations import RabbitGate
from dibs.model.flows import membership_of
from dibs.model.message import Message

#: Seconds between two checks whether an owner reads the log of flows.
_ELECTION_PAUSE = 0.05


class GateSource:
    """Used by one thread."""

    def __init__(self, gate: RabbitGate) -> None:
        self._gate = gate
        self._flows = RabbitFlows(gate)
        self._leader: GateLeader | None = None
        self._has_owner = False
        #: Set during `take`. The `hold` of each piece is its assignment.
        self.drainer: Drainer | None = None

    def take(self, queues: Sequence[str], state: PurgeState) -> Generator[list[MoveItem]]:
        """Yield batches of jobs. See `MoveSource.take`."""
        self._leader = self._leader or self._gate.stand_by()
        if self._leader is None:
            return
        with contextlib.closing(Drainer(self._gate.context, self._leader, queues, state)) as drainer:
            self.drainer = drainer
            try:
                while jobs := drainer.take():
                    pieces = [
                        MoveItem(message=job.message, hold=job, is_doubtful=job.hold.returns > 0) for job in jobs
                    ]
                    yield from apart(pieces)
            finally:
                self.drainer = None

    def has_open_flows(self) -> bool:
        """Tell whether a flow has an unfinished or stalled job. This process reads their log if no worker does."""
        flows = self._flows.summary()
        if not flows.has_reader and self._find_owner():
            flows = self._flows.summary()
        return bool(flows.unfinished_flows or flows.stalled_flows or flows.unread)

    def count_ready_members(self) -> dict[str, int]:
        """Return the number of ready members of flows, by queue."""
        answer = self._gate.ask("counts")
        return {} if answer is None else answer.members

    def is_in_open_flow(self, letter: Message) -> bool:
        """Tell whether the flow of this dead letter has an unfinished or stalled job."""
        if membership_of(letter.headers) is None or not self._find_owner():
            return False
        links = self._flows.links(letter.id)
        if links is None:
            return False
        # An owner of dibs 0.3.0 does not set `is_open`.
        return links.is_open or any(count.status in {"pending", "dead"} for count in links.needed_by.counts)

    def close(self) -> None:
        """Resign, if this process became the owner."""
        if self._leader is not None:
            self._leader.close()

    def _find_owner(self) -> bool:
        """Wait until a worker or this process reads the log of flows. Return False if there is no gate."""
        self._leader = self._leader or self._gate.stand_by()
        if self._leader is None:
            return False
        deadline = time.monotonic() + self._gate.context.timeout
        while not self._has_owner and time.monotonic() < deadline:
            self._has_owner = self._flows.summary().has_reader
            time.sleep(_ELECTION_PAUSE)
        return True
