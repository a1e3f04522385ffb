"""The owner's decisions about flows. It needs no connection; `flow_link.py` carries out each `FlowStep`.

The owner applies the log's records to private tables, and leaves the messages unacknowledged, so that its successor
reads them again. A snapshot of the tables replaces them from time to time. A new owner releases, cancels and forgets
nothing until it has read the log up to its marker.
"""

from __future__ import annotations

import logging
import sqlite3
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from dibs.brokers.flows import records, rules
from dibs.brokers.flows.contract import FlowSummary
from dibs.brokers.flows.records import Record
from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.rabbitmq.gate.dispatch import STEP_BYTES
from dibs.brokers.rabbitmq.gate.flow_duplicates import Duplicates
from dibs.brokers.rabbitmq.gate.flow_entries import FlowEntries
from dibs.brokers.rabbitmq.gate.flow_reader import LogReader
from dibs.brokers.rabbitmq.gate.flow_releases import MemberGate, Releases, member_token
from dibs.brokers.rabbitmq.gate.pace_book import PaceBook
from dibs.brokers.rabbitmq.gate.protocol import Logged, LogPart, Paces, Returns, Signal
from dibs.brokers.rabbitmq.ledger.control import ControlState
from dibs.brokers.rabbitmq.ledger.entries import Entry
from dibs.model.flows import FIRST_VERSION
from dibs.outcome import Cancelled

_log = logging.getLogger("dibs.rabbitmq")

#: Ticks after which any held message causes a snapshot, to avoid the consumer timeout.
SNAPSHOT_AFTER = 600
#: A snapshot is also due if the held messages exceed a quarter of the jobs, within these bounds. The second is below
#: the largest prefetch.
MIN_HELD, MAX_HELD = 1000, 50_000
#: Milliseconds for which a finished flow is kept, so that a producer's resend does not start it again.
REMEMBER = 600_000
#: Redeliveries of a message that cause a snapshot, because a policy may set a delivery limit.
_MAX_REDELIVERIES = 5
#: The records of one step, and of one page of a snapshot. More would delay heartbeats and orders.
SLICE = 2000
#: The records that a snapshot loads at a time. Each may have a large result.
_DUMPED = 100


class Snapshot(NamedTuple):
    """Messages that replace all those up to a delivery tag. Nothing may be applied until they are published."""

    tag: int
    #: None marks a pause in long work.
    messages: Iterator[Logged | None]


class FlowStep(msgspec.Struct):
    """The effects of decisions, in the order in which they must take place, and before those of the gate's `Step`."""

    #: The ids of running members, for a request in the control stream. Their retries then stop too.
    cancels: list[str] = []
    #: Ledger entries, each with the `reply_to` of its job.
    entries: list[tuple[Entry, object]] = []
    #: Wait for their confirm.
    to_log: list[Logged] = []
    snapshot: Snapshot | None = None
    #: The delivery tags to acknowledge.
    spent: list[int] = []
    #: See `Releases.untried_bytes`.
    untried_bytes: int = 0
    #: When to take the next step even if nothing arrives, in ms since 1970.
    next_at: int | None = None


class FlowState:
    """One term."""

    def __init__(
        self, name: str, database: sqlite3.Connection, control: ControlState, gate: MemberGate, *, worker: str
    ) -> None:
        """`name` is the term's name in its markers. `worker` names this process in the ledger."""
        self._control = control
        self._gate = gate
        self.log = LogReader(name)
        self.paces = PaceBook(name)
        self.table = HoldingFlowTable(database)
        self._entries = FlowEntries(self.table, worker)
        self.releases = Releases(self.table, gate, self._entries)
        self._duplicates = Duplicates(self.table, database)
        self._step = FlowStep()
        #: The rest of the messages that were read.
        self._unapplied: deque[Record] = deque()
        #: This owner's records and crash counts that are not in the log yet.
        self._unlogged: list[Record] = []
        self._returns: dict[str, int] = {}
        #: The cancel requests that were seen, and the control stream's offset at that time.
        self._requests: dict[str, int] = {}
        self._checked = 0
        #: The jobs to compare with the cancel requests, and those to cancel.
        self._unchecked: set[str] = set()
        self._cancelled: set[str] = set()
        #: Whether the gate has taken over and `advance` is called, and whether the ledger has the inherited changes.
        self._is_advancing = self._has_taken_over = False
        #: Ticks for which messages have been held, and the marker that follows the last snapshot.
        self._age = self._snapshot_marker = 0
        self._most_held = MIN_HELD

    def on_log(self, tag: int, content: bytes | Signal | None, redeliveries: int = 0) -> None:
        """Handle a delivery from the log. See `LogReader.add`."""
        self.log.add(tag, content)
        if redeliveries >= _MAX_REDELIVERIES:
            self._age = SNAPSHOT_AFTER

    def tick(self) -> None:
        """Record that `TICK` seconds have passed."""
        self._age += bool(self.log.last_tag)
        self.log.repeat_marker()

    def has_read(self, marker: int) -> bool:
        """Return whether all that precedes this marker in the log is applied, and described for the ledger."""
        return self.log.has_read(marker) and not self._entries.has_changes

    def count_returns(self, token: str, returns: int) -> None:
        """Store how many workers were lost while they held a member."""
        if returns > self.releases.returns.get(token, 0):
            self.releases.returns[token] = self._returns[token] = returns

    def request_cancel(self, job_id: str) -> None:
        """Cancel a member at the next `advance`."""
        self._cancelled.add(job_id)

    def start_more(self, queues: Iterable[str], now: int) -> bool:
        """See `Releases.start_more`."""
        return not self.log.is_ready or self.releases.start_more(queues, now)

    def summary(self) -> FlowSummary:
        """See `Flows.summary`."""
        return replace(self.table.summary(), has_reader=self.log.is_ready)

    def read(self) -> None:
        """Apply a slice of the unread records."""
        batch: list[Record] = []
        for _ in range(SLICE):
            if not self._unapplied and not self._read_message():
                break
            record = self._unapplied.popleft()
            # A replay in the same batch would hide the stall that a former owner wrote to the ledger.
            may_hide = not self._has_taken_over and record.state == "ready" and record.version != FIRST_VERSION
            if record.children or may_hide:
                self._apply(batch)
                batch = []
            if record.children:
                self._unfold(record)
            else:
                batch.append(record)
        self._apply(batch)

    def advance(self, now: int) -> None:
        """Cancel and release jobs, and describe the changes. Call it only after the gate's own takeover."""
        self._is_advancing = True
        if not self.log.is_ready:
            return
        self._find_cancels()
        if self._cancelled and self._unapplied:
            return  # the job's inputs may be in the rest of the message
        self._cancel(now)
        if not self._has_taken_over:
            self._entries.describe(SLICE, now, is_taking_over=True)
            self._has_taken_over = not self._entries.has_changes
        if self._has_taken_over:
            self.releases.start(now)
            self._entries.describe(SLICE, now, is_taking_over=False)
            for call, outcome in self._duplicates.take_ended():
                self._entries.end(call, outcome, now)

    def take_step(self, now: int, *, is_last: bool = False) -> FlowStep:
        """Return the effects so far. `is_last` means that the term ends after them."""
        step, self._step = self._step, FlowStep()
        if self._has_taken_over:
            step.entries = self._entries.take(now, is_last=is_last)
            step.next_at = self._entries.next_at
        if self.log.is_ready:
            step.to_log += self._encode(self._unlogged)
            step.to_log += [Returns(self._returns)] if self._returns else []
            step.to_log += self.paces.take_unlogged()
            self._unlogged, self._returns = [], {}
        if not (self._unapplied or is_last) and self._needs_snapshot():
            step.snapshot = self._take_snapshot(now)
        step.spent, step.untried_bytes = self.log.take_spent(), self.releases.untried_bytes
        has_work = self._cancelled or self._unchecked or self._entries.has_changes or self.releases.has_more
        if self._unapplied or self.log.unread_count or (has_work and self.log.is_ready and self._is_advancing):
            step.next_at = now
        return step

    # Reading

    def _read_message(self) -> bool:
        """Return whether there are more records. A snapshot that is due comes first: it needs whole messages."""
        while not self._needs_snapshot() and (content := self.log.read()) is not None:
            if isinstance(content, Returns):
                for token, returns in content.counts.items():
                    self.releases.returns[token] = max(returns, self.releases.returns.get(token, 0))
                continue
            if isinstance(content, Paces):
                self.paces.on_log(content)
                continue
            try:
                self._unapplied.extend(_decode(content))
            except ValueError as error:
                _log.error("A message in the log of flows is invalid, and will be deleted. error=%s", error)
            if self._unapplied:
                return True
        return False

    def _unfold(self, fan_out: Record) -> None:
        """Queue the children of a fan-out as records of their own, unless an earlier run of the job counts."""
        if rules.follow(self.table.steps([fan_out.job]).get(fan_out.job), fan_out) is None:
            self._entries.discard((child.job, child.queue) for child in fan_out.children)
        else:
            self._unapplied.extendleft(reversed((*fan_out.children, replace(fan_out, children=()))))

    def _apply(self, batch: Sequence[Record]) -> None:
        if batch:
            effects = self.table.apply(batch)
            self.releases.add(effects)
            self._entries.add(effects)
            self._duplicates.add(batch, effects)
            if cancels := self._control.cancels:
                self._unchecked.update(job for job in effects.before if job in cancels)

    # Ends that the owner decides

    def _find_cancels(self) -> None:
        if self._checked != self._control.place:
            self._checked, requests = self._control.place, self._control.cancels.copy()
            self._unchecked.update(job for job, at in requests.items() if self._requests.get(job) != at)
            self._requests = requests
        if self._unchecked:
            calls, self._unchecked = self.table.calls(self._unchecked), set()
            self._cancelled.update(job for job, call in calls.items() if self._control.means(call))

    def _cancel(self, now: int) -> None:
        """Cancel jobs with all that they wait for, in one message. A member that runs is ended by its worker."""
        if not self._cancelled:
            return
        jobs, self._cancelled = [*self._cancelled, *self.table.unfinished_inputs(self._cancelled)], set()
        steps, ends = self.table.steps(jobs), []
        for job, call in self.table.calls(jobs).items():
            if (step := steps[job]).state == "skipped":
                continue
            if not self._gate.interrupt_member(member_token(step, call)):
                self._entries.end(call, Cancelled(), now, has_ended=step.state == "stalled")
                ends.append(records.ended(call, "cancelled", now))
            elif not self._control.means(call):
                self._step.cancels.append(job)
        self._unlogged += ends
        self._apply(ends)

    # Snapshots

    def _needs_snapshot(self) -> bool:
        held = self.log.held
        if not self.log.is_ready:
            return held >= MAX_HELD  # the marker may be beyond the prefetch
        if held >= self._most_held:  # counting reads every flow
            self._most_held = min(max((self.table.count_steps() + len(self.paces)) // 4, MIN_HELD), MAX_HELD)
        return held >= self._most_held or (self._age >= SNAPSHOT_AFTER and self.log.last_tag > 0)

    def _take_snapshot(self, now: int) -> Snapshot:
        # An unread part of the last snapshot may have a flow from before it finished, which would start it again.
        may_forget = self._has_taken_over and self.has_read(self._snapshot_marker)
        if self._has_taken_over:
            self.releases.forget_returns()
        tag, unjoined = self.log.replace_held()
        self._age, self._most_held, self._snapshot_marker = 0, MIN_HELD, self.log.request_marker()
        return Snapshot(
            tag, chain(self._dump(unjoined, now - REMEMBER if may_forget else None), self.paces.dump(now))
        )

    def _dump(self, unjoined: list[LogPart], finished_before: int | None) -> Iterator[Logged | None]:
        yield from unjoined
        while finished_before is not None and (flows := self.table.finished(finished_before, SLICE)):
            self.table.forget(flows, SLICE)
            yield None
        page: list[Record] = []
        size = 0
        for more in self.table.dump(min(_DUMPED, SLICE)):
            page += more
            size += sum(len(record.data or b"") for record in more)
            if len(page) >= SLICE or size >= STEP_BYTES:
                yield from self._encode(page)
                page, size = [], 0
        yield from self._encode(page)
        counts = iter(self.releases.returns.items())
        while part := dict(islice(counts, SLICE)):
            yield Returns(part)

    def _encode(self, written: Sequence[Record]) -> Iterator[LogPart]:
        return self.log.split(records.encode(written)) if written else iter(())


def _decode(body: bytes) -> list[Record]:
    """Decode a message. Raise `ValueError` now if a call is invalid: later it would stop every owner."""
    decoded = records.decode(body)
    for record in (each for parent in decoded for each in (parent, *parent.children)):
        if record.state not in rules.SEEN:
            records.read_call(record.data or b"")
    return decoded
