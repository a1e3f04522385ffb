"""The gate as a part of a move's source: the unique and limited jobs that wait."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Generator, Sequence

from dibs.brokers.contract import PurgeState
from dibs.brokers.move_contract import MoveItem, apart
from dibs.brokers.rabbitmq.gate.drainer import Drainer
from dibs.brokers.rabbitmq.gate.flows import RabbitFlows
from dibs.brokers.rabbitmq.gate.leader import GateLeader
from dibs.brokers.rabbitmq.gate.operations import RabbitGate
from dibs.model.flows import membership_of
from dibs.model.message import Message

#: Seconds between two checks whether an owner reads the log of flows.
_ELECTION_PAUSE = 0.05


class GateSource:
    """Used by one thread."""

    def __init__(self, gate: RabbitGate) -> None:
        self._gate = gate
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

    def is_awaited(self, letter: Message) -> bool:
        """Tell whether other jobs of its flow may wait for the replay of this dead letter."""
        if membership_of(letter.headers) is None:
            return False
        self._leader = self._leader or self._gate.stand_by()
        if self._leader is None:
            return False
        flows, deadline = RabbitFlows(self._gate), time.monotonic() + self._gate.context.timeout
        while not self._has_owner and time.monotonic() < deadline:
            self._has_owner = flows.summary().has_reader
            time.sleep(_ELECTION_PAUSE)
        links = flows.links(letter.id)
        return links is not None and any(count.status in {"pending", "dead"} for count in links.needed_by.counts)

    def close(self) -> None:
        """Resign, if this process became the owner."""
        if self._leader is not None:
            self._leader.close()
