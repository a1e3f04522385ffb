"""Cancels members with all that they wait for, a batch in each step. None of them starts in between.

The requests are in the control stream, so a new leader begins an unfinished cancel again.
"""

import sqlite3
from collections import deque
from collections.abc import Collection, Container, Iterator

from dibs.brokers.flows import records
from dibs.brokers.flows.cancellation import Cancellation
from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.flows.rules import Step, decide
from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.flows.update import Effects
from dibs.brokers.rabbitmq.gate.flows.entries import FlowEntries
from dibs.brokers.rabbitmq.gate.flows.names import find_names, id_of
from dibs.brokers.rabbitmq.gate.flows.releases import Releases
from dibs.brokers.rabbitmq.ledger.control import ControlState
from dibs.outcome import Cancelled


class FlowCancels:
    """The cancels that are requested or under way."""

    def __init__(
        self,
        table: HoldingFlowTable,
        database: sqlite3.Connection,
        control: ControlState,
        releases: Releases,
        entries: FlowEntries,
    ) -> None:
        self._table, self._database = table, database
        self._control = control
        self._releases = releases
        self._entries = entries
        #: The cancel requests that were seen, and the control stream's offset at that time.
        self._requests: dict[str, int] = {}
        self._checked = 0
        #: The jobs to compare with the cancel requests.
        self._unchecked: set[str] = set()
        self._under_way: list[Cancellation] = []
        #: See `Effects.overdue`.
        self._overdue: deque[str] = deque()
        self._running: list[str] = []

    @property
    def has_more(self) -> bool:
        """Whether `advance` has more to do now."""
        return bool(self._unchecked or self._under_way or self._overdue or self._releases.withheld)

    def add(self, effects: Effects) -> None:
        """Note the effects of records. A request may have overtaken its job."""
        self._overdue += [step.job for step in effects.overdue]
        if cancels := self._control.cancels:
            steps = *effects.ready, *effects.pending, *(step for step, _ in effects.stalled)
            self._unchecked.update(step.job for step in steps if id_of(step.job) in cancels)

    def advance(self, most: int, now: int, incomplete: Container[str]) -> Iterator[list[FlowRecord]]:
        """Yield the ends of at most `most` jobs of each cancel. The caller applies them before it takes the next.

        The cancel of a pending job waits while its flow is in `incomplete`, because it would miss some inputs.
        """
        if jobs := [*self._find_requested(incomplete), *self._releases.take_withheld()]:
            self._under_way.append(Cancellation(jobs))
        for cancellation in self._under_way:
            running = self._releases.hold_back(cancellation.read(self._table))
            yield self._stop(self._table.steps(running).values(), now)
            yield self._stop(cancellation.advance(self._table, most), now)
        if self._overdue:
            steps = self._table.steps([self._overdue.popleft() for _ in range(min(most, len(self._overdue)))])
            yield self._stop([step for step in steps.values() if step.state != decide(step) == "skipped"], now)
        self._under_way = [each for each in self._under_way if each.has_more]
        if not self._under_way:
            self._releases.stop_holding_back()

    def take_running(self) -> list[str]:
        """Return the ids for `FlowStep.cancels`."""
        running, self._running = self._running, []
        return list(dict.fromkeys(running))

    def _find_requested(self, incomplete: Container[str]) -> list[str]:
        if self._checked != self._control.place:
            self._checked, requests = self._control.place, self._control.cancels.copy()
            new = [job for job, at in requests.items() if self._requests.get(job) != at]
            self._unchecked.update(find_names(self._database, new))
            self._requests = requests
        if not self._unchecked:
            return []
        steps = self._table.steps(self._unchecked)
        self._unchecked = {job for job, step in steps.items() if step.state == "pending" and step.flow in incomplete}
        calls = self._table.calls(steps.keys() - self._unchecked)
        return [job for job, call in calls.items() if self._control.means(call)]

    def _stop(self, steps: Collection[Step], now: int) -> list[FlowRecord]:
        """Return the ends of the jobs that wait. A member that runs is ended by its worker."""
        calls, ends = self._table.calls([step.job for step in steps]), []
        running = self._releases.interrupt(steps, calls)
        for step in steps:
            call = calls[step.job]
            if step.job not in running:
                self._entries.end(step.job, call, Cancelled(), now, has_ended=step.state == "stalled")
                ends.append(records.ended(call, "cancelled", now))
            elif not self._control.means(call):
                self._running.append(call.id)
        return ends
