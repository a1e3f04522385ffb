"""Begins and ends a leader's term.

A new leader starts and merges nothing until it has taken over:

1. It reads the reports up to its barrier. Requeued ones come first, so it knows every worker of a former leader.
2. It begins a higher term, and waits until each of those workers has reported that term or is gone.
3. It reads the jobs up to its barrier, for their order and merging, and the log of flows up to another. The log has
   the members of flows, the keys that pending jobs hold, and the pauses and rates of keys.
"""

from dibs.brokers.rabbitmq.gate.decisions.barriers import Barriers
from dibs.brokers.rabbitmq.gate.decisions.step import LeaderStep
from dibs.brokers.rabbitmq.gate.leader.worker_registry import WorkerRegistry
from dibs.brokers.rabbitmq.gate.protocol import Barrier, Signal
from dibs.errors import BrokerUnavailable

#: Ticks without a report until the leader sends itself a barrier, and resigns: a partition may have replaced it.
_PROBE_AFTER, RESIGN_AFTER = 5, 30


class Takeover:
    """How far one term has come. `name` is its name in barriers."""

    def __init__(self, name: str, registry: WorkerRegistry, barriers: Barriers, step: LeaderStep) -> None:
        self._barrier = Barrier(name)
        self._registry = registry
        self._barriers = barriers
        self._step = step
        #: Whether all workers have reported this term, so that the caller must consume the queue of jobs.
        self.reads_jobs = False
        self.is_complete = False
        step.to_reports.append(self._barrier)

    def on_signal(self, signal: Signal | None) -> None:
        """Begin the term if this is its first barrier in the queue of reports."""
        if signal == self._barrier and not self._registry.term:
            self._registry.begin_term()

    def tick(self, silence: int) -> None:
        """Send a barrier after `silence` ticks without a report. Repeat the first one, which a purge may remove."""
        if not self._registry.term or silence >= _PROBE_AFTER:
            self._step.to_reports.append(self._barrier)

    def check(self, silence: int) -> None:
        """Raise `BrokerUnavailable` if another leader may have been elected."""
        if silence > RESIGN_AFTER:
            raise BrokerUnavailable("The queue of reports no longer delivers to this owner.")
        if any(0 < self._registry.term < peer.report.seen[0] for peer in self._registry.peers.values()):
            raise BrokerUnavailable("A worker has heard from a later owner.")

    def advance(self) -> bool:
        """Go on to the next stage of an incomplete takeover, if that is possible. Return whether it is complete."""
        if self.reads_jobs:
            self.is_complete = self._barriers.has_read_any
        elif self._registry.has_all_answers:
            self._barriers.send()
            self.reads_jobs = True
        return self.is_complete
