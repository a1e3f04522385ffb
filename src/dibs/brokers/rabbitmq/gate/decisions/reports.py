"""Applies the workers' reports to the jobs, and decides when a report is acknowledged.

A worker's newest report stays unacknowledged, so that the next leader knows the worker.
"""

from collections import deque

from dibs.brokers.rabbitmq.gate.decisions.covering import Covers
from dibs.brokers.rabbitmq.gate.decisions.debouncing import Debouncer
from dibs.brokers.rabbitmq.gate.decisions.departures import Departures
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle
from dibs.brokers.rabbitmq.gate.decisions.merging import Merger
from dibs.brokers.rabbitmq.gate.decisions.takeover import Takeover
from dibs.brokers.rabbitmq.gate.leader.rate_state import RateLimiter
from dibs.brokers.rabbitmq.gate.leader.worker_registry import Peer
from dibs.brokers.rabbitmq.gate.protocol import Gone, Report

#: Ticks for which a replaced report stays unacknowledged, so that the jobs that it ended are acknowledged first.
_LINGER = 2


class ReportHandler:
    """Tells the other parts which runs have ended, and which jobs have come back."""

    def __init__(
        self,
        lifecycle: JobLifecycle,
        limiter: RateLimiter,
        takeover: Takeover,
        merger: Merger,
        debouncer: Debouncer,
        departures: Departures,
        covers: Covers,
    ) -> None:
        self._lifecycle = lifecycle
        self._waitlist, self._registry = lifecycle.waitlist, lifecycle.registry
        self._ordering, self._step = lifecycle.ordering, lifecycle.step
        self._limiter = limiter
        self._takeover = takeover
        self._merger = merger
        self._debouncer = debouncer
        self._departures = departures
        self._covers = covers
        #: The receipts of replaced reports, each with its tick.
        self._spent: deque[tuple[int, object]] = deque()

    def on_report(self, report: Report, receipt: object) -> None:
        """Apply a worker's report. Only its ends and pauses count if a newer one is known."""
        self._limiter.add_pauses(report.pauses)
        for key in report.outdated:
            self._limiter.forget_key(key)
            self._waitlist.reconsider(key)
        self._ordering.close([key for token, key in report.retried.items() if token not in self._lifecycle.ended])
        if report.ended and (known := self._registry.peers.get(report.inbox)):
            self._debouncer.close(known, report.ended)
            self._covers.on_reported(known, report.covering)
        for token in report.ended:
            self._lifecycle.end(token)
        peer = self._registry.peers.get(report.inbox) or Peer(report)
        if report.serial < peer.report.serial:
            self._spent.append((self._lifecycle.ticks, receipt))
            return
        if peer.receipt is not None:
            if self._takeover.is_complete or peer.report.ended or peer.report.pauses:
                self._spent.append((self._lifecycle.ticks, peer.receipt))
            else:  # a long takeover must not use up the prefetch
                self._step.acknowledged.append(peer.receipt)
        peer.receipt = receipt
        self._limiter.take_back(token for token in report.declined if token in peer.holds)
        self._limiter.forget_starts(freed := self._registry.update(peer, report))
        for token in freed:
            if token in report.declined:
                self._merger.merge_again(token)
            self._lifecycle.let_wait(token)

    def on_gone(self, gone: Gone, receipt: object) -> None:
        """Remove a worker, and let its jobs wait again."""
        self._retire(self._departures.on_gone(gone, receipt))

    def restart_lingering(self) -> None:
        """Count the replaced reports as new. The takeover is complete, so their jobs are acknowledged only now."""
        self._spent = deque((self._lifecycle.ticks, receipt) for _, receipt in self._spent)

    def tick(self) -> None:
        """Acknowledge the replaced reports that no successor needs."""
        self._retire(self._departures.tick())
        may_acknowledge = self._takeover.is_complete and not self._limiter.has_unapplied_pauses
        while may_acknowledge and self._spent and self._spent[0][0] + _LINGER <= self._lifecycle.ticks:
            self._step.acknowledged.append(self._spent.popleft()[1])

    def _retire(self, receipts: list[object]) -> None:
        self._spent += [(self._lifecycle.ticks, receipt) for receipt in receipts]
