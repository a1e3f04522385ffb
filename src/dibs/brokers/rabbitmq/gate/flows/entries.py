"""Turns the changes of flows into ledger entries: pending, released, stalled and cancelled jobs, and progress.

An entry describes a job's present state, so a new leader can write all of them again.
"""

from collections.abc import Collection, Iterable
from itertools import islice

import msgspec

from dibs.brokers.flows import records
from dibs.brokers.flows.records import FlowRecord
from dibs.brokers.flows.rules import SEEN, Step
from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.flows.update import Effects
from dibs.brokers.rabbitmq.gate.flows.names import cause_with_id, id_of
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Awaiting, Dropped, Entry, Replayed
from dibs.model.message import Message
from dibs.outcome import Cancelled, Dead, Done

#: Milliseconds between two writes of progress.
_PROGRESS_INTERVAL = 100


def changes_outcomes(written: Iterable[tuple[Entry, object]]) -> bool:
    """Return whether entries end or revive a job. The next leader may not repeat those, so wait for their confirm."""
    return any(not isinstance(entry, Awaiting) for entry, _ in written)


class FlowEntries:
    """Collects changes until `take` is called."""

    def __init__(self, table: HoldingFlowTable, worker: str) -> None:
        """`worker` names this process in the ledger."""
        self._table = table
        self._worker = worker
        #: The jobs whose state has changed, each with whether the ledger may show it as ended.
        self._changed: dict[str, bool] = {}
        self._progressed: set[str] = set()
        #: The queue of each child of a fan-out that did not count.
        self._discarded: dict[str, str] = {}
        self._entries: list[tuple[Entry, object]] = []
        self._progress_at = 0
        #: The earliest time of the next entries. A replay voids only the ends before its own millisecond.
        self._earliest = 0

    @property
    def has_changes(self) -> bool:
        """Whether `describe` has more to do now."""
        return bool(self._changed)

    @property
    def next_at(self) -> int | None:
        """When progress must be written, in ms since 1970."""
        return self._progress_at if self._progressed else None

    def add(self, effects: Effects) -> None:
        """Note the effects of records."""
        before = effects.before
        self._changed |= {job: True for job, state in before.items() if state in {"stalled", "skipped"}}
        for step in (*effects.pending, *effects.skipped, *(step for step, _ in effects.stalled), *effects.ready):
            # The writer of a record has described a job without inputs, and a new job whose inputs have not ended.
            if step.inputs and (before[step.job] is not None or step.awaited < step.inputs):
                self._changed.setdefault(step.job, False)
        self._progressed.update(step.job for step in effects.progressed)
        self._progressed.update(step.job for step in effects.pending if step.has_fanned_out)

    def discard(self, children: Iterable[tuple[str, str]]) -> None:
        """Note the name and queue of jobs that their worker has announced, but whose fan-out did not count."""
        self._discarded.update(children)

    def release(self, name: str, version: int, message: Message, now: int) -> None:
        """Write the arguments and the time of a job whose inputs have ended."""
        body = entries.enqueued(message).body
        self._write(Awaiting(id_of(name), version, max(now, self._earliest), False, due=message.due, body=body))

    def end(
        self, name: str, message: Message, outcome: Done | Dead | Cancelled, now: int, *, has_ended: bool = False
    ) -> None:
        """Write an end without a run. `has_ended` means that it replaces another end."""
        at = max(now, self._earliest)
        if self._changed.get(name) or has_ended:
            self._write(Replayed([message.id], message.queue, at, message.enqueued))
        self._write(entries.ended(message, outcome, self._worker, at), message.properties.get("reply_to"))

    def describe(self, most: int, now: int, *, is_taking_over: bool) -> list[FlowRecord]:
        """Write the state of at most `most` changed jobs. Return the records that keep skipped ones cancelled."""
        if not self._changed:
            return []
        changed = {job: self._changed.pop(job) for job in list(islice(self._changed, most))}
        steps = self._table.steps(changed).values()
        calls = self._table.calls([step.job for step in steps if step.state in {"stalled", "skipped"}])
        causes = self._table.causes({step.cause for step in steps if step.cause})
        for step in steps:
            if (message := calls.get(step.job)) is not None:
                outcome = Dead("dependency", cause_with_id(causes[step.cause]).error) if step.cause else Cancelled()
                self.end(step.job, message, outcome, now, has_ended=changed[step.job] or is_taking_over)
            # A job that a former leader has released may have run, and a replay would hide that outcome.
            elif changed[step.job] and (step.state == "pending" or not (is_taking_over or step.state in SEEN)):
                self._write(Replayed([id_of(step.job)], step.queue, max(now, self._earliest)))
        self._write_waits([step for step in steps if step.state in {"pending", "stalled", "ready"}], now)
        return [records.ended(calls[step.job], "cancelled", now) for step in steps if step.state == "skipped"]

    def take(self, now: int, *, is_last: bool) -> list[tuple[Entry, object]]:
        """Return the entries, each with the `reply_to` of its job. `is_last` includes progress that is not due."""
        if self._progressed and (is_last or now >= self._progress_at):
            steps = self._table.steps(self._table.with_outer_fan_outs(self._progressed)).values()
            self._write_waits([step for step in steps if step.state == "pending"], now)
            # A millisecond for each outer fan-out keeps a deep recursion from flooding the ledger.
            self._progress_at = now + max(_PROGRESS_INTERVAL, len(steps) - len(self._progressed))
            self._progressed = set()
        stored = self._table.steps(self._discarded)  # the children of a duplicate
        for job, queue in self._discarded.items():
            if job not in stored:
                self._write(Dropped([id_of(job)], queue, now))
        taken, self._entries, self._discarded = self._entries, [], {}
        if changes_outcomes(taken):
            self._earliest = max(now, self._earliest) + 1
        return taken

    def _write_waits(self, steps: Collection[Step], now: int) -> None:
        """Describe pending, stalled and ready jobs. A fan-out is pending until its end."""
        found = self._table.progress([step.job for step in steps if step.state != "ready" or step.has_fanned_out])
        at = max(now, self._earliest)
        for step in steps:
            progress = msgspec.json.encode(found[step.job]) if step.job in found else None
            self._write(Awaiting(id_of(step.job), step.version, at, progress is not None, progress))

    def _write(self, entry: Entry, reply_to: object = None) -> None:
        self._entries.append((entry, reply_to))
