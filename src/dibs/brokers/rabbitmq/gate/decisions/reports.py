"""Applies the workers' reports and departures to the jobs, and decides when a report is acknowledged.

A worker's newest report stays unacknowledged, so that the next owner knows the worker.
"""

from __future__ import annotations

from collections import deque

from dibs.brokers.rabbitmq.gate.decisions.covering import Covers
from dibs.brokers.rabbitmq.gate.decisions.debouncing import Debouncer
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import Lineup
from dibs.brokers.rabbitmq.gate.decisions.merging import Merger
from dibs.brokers.rabbitmq.gate.decisions.renewals import Renewals
from dibs.brokers.rabbitmq.gate.decisions.takeover import Takeover
from dibs.brokers.rabbitmq.gate.flows.releases import is_member_token
from dibs.brokers.rabbitmq.gate.leader.rate_state import PaceBook
from dibs.brokers.rabbitmq.gate.leader.worker_registry import Peer
from dibs.brokers.rabbitmq.gate.protocol import Gone, Report

#: Ticks for which a replaced report stays unacknowledged, so that the jobs that it ended are acknowledged first.
_LINGER = 2


class ReportHandler:
    """Tells the other parts which runs have ended, and which jobs have come back."""

    def __init__(
        self,
        lineup: Lineup,
        paces: PaceBook,
        takeover: Takeover,
        merger: Merger,
        debouncer: Debouncer,
        renewals: Renewals,
        covers: Covers,
    ) -> None:
        self._lineup = lineup
        self._waitlist, self._registry = lineup.waitlist, lineup.registry
        self._ordering, self._step = lineup.ordering, lineup.step
        self._paces = paces
        self._takeover = takeover
        self._merger = merger
        self._debouncer = debouncer
        self._renewals = renewals
        self._covers = covers
        #: The receipts of replaced reports, each with its tick.
        self._spent: deque[tuple[int, object]] = deque()

    def on_report(self, report: Report, receipt: object) -> None:
        """Apply a worker's report. Only its ends and pauses count if a newer one is known."""
        self._paces.add_pauses(report.pauses)
        for key in report.outdated:
            self._paces.forget_key(key)
            self._waitlist.reconsider(key)
        self._ordering.close([key for token, key in report.retried.items() if token not in self._lineup.ended])
        if report.ended and (known := self._registry.peers.get(report.inbox)):
            self._debouncer.close(known, report.ended)
            self._covers.on_reported(known, report.covering)
        for token in report.ended:
            self._lineup.end(token)
        peer = self._registry.peers.get(report.inbox) or Peer(report)
        if report.serial < peer.report.serial:
            self._spent.append((self._lineup.ticks, receipt))
            return
        if peer.receipt is not None:
            if self._takeover.is_complete or peer.report.ended or peer.report.pauses:
                self._spent.append((self._lineup.ticks, peer.receipt))
            else:  # a long takeover must not use up the prefetch
                self._step.acknowledged.append(peer.receipt)
        peer.receipt = receipt
        self._paces.take_back(token for token in report.declined if token in peer.holds)
        self._paces.forget_starts(freed := self._registry.update(peer, report))
        for token in freed:
            if token in report.declined:
                self._merger.merge_again(token)
            self._lineup.line_up(token)

    def on_gone(self, gone: Gone, receipt: object) -> None:
        """Remove a worker, and let its jobs wait again."""
        self._remove(gone.inbox)
        self._spent.append((self._lineup.ticks, receipt))

    def _remove(self, inbox: str) -> None:
        if (peer := self._registry.peers.get(inbox)) is None:
            return
        self._spent.append((self._lineup.ticks, peer.receipt))
        for token, hold in peer.report.holds.items():
            # The result is the same if the next owner reads the report again.
            self._renewals.count_returns(token, hold.returns + 1)
        # It may have stored a retry without reporting it.
        orders = self._waitlist.orders
        ordered = (hold for token, hold in peer.holds.items() if token in orders or not self._takeover.is_complete)
        self._ordering.close([hold.keys.limit_key for hold in ordered if hold.keys and hold.keys.limit])
        self._debouncer.close(peer, peer.holds)
        self._covers.bridge(peer, peer.holds)
        self._paces.forget_starts(tokens := self._registry.remove(peer))
        # A takeover reads the log before it merges a call into any of these jobs.
        if orphans := [token for token in tokens if self._takeover.is_complete or is_member_token(token)]:
            self._lineup.hold_orphans(orphans)
        for token in tokens:
            self._lineup.line_up(token)

    def restart_lingering(self) -> None:
        """Count the replaced reports as new. The takeover is complete, so their jobs are acknowledged only now."""
        self._spent = deque((self._lineup.ticks, receipt) for _, receipt in self._spent)

    def tick(self) -> None:
        """Acknowledge the replaced reports that no successor needs."""
        may_acknowledge = self._takeover.is_complete and not self._paces.has_unapplied_pauses
        while may_acknowledge and self._spent and self._spent[0][0] + _LINGER <= self._lineup.ticks:
            self._step.acknowledged.append(self._spent.popleft()[1])
