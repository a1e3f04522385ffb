"""Turns the changes of flows into ledger entries: pending, released, stalled and cancelled jobs, and progress.

An entry describes a job's present state, so a new owner can write all of them again.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

import msgspec

from dibs.brokers.flows.rules import SEEN, Step
from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.flows.update import Effects
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Awaiting, Dropped, Entry, Replayed
from dibs.model.message import Message
from dibs.outcome import Cancelled, Dead, Done

#: Milliseconds between two writes of progress.
_PROGRESS_INTERVAL = 100


def changes_outcomes(written: Iterable[tuple[Entry, object]]) -> bool:
    """Return whether entries end or revive a job. The next owner may not repeat those, so wait for their confirm."""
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
        for step in (*effects.pending, *effects.skipped, *(step for step, _ in effects.stalled), *effects.ready):
            # The writer of a record has described a job without inputs, and a new job whose inputs have not ended.
            if before[step.job] in {"stalled", "skipped"}:
                self._changed[step.job] = True
            elif step.inputs and (before[step.job] is not None or step.awaited < step.inputs):
                self._changed.setdefault(step.job, False)
        self._progressed.update(step.job for step in effects.progressed)

    def discard(self, children: Iterable[tuple[str, str]]) -> None:
        """Note the id and queue of jobs that their worker has announced, but whose fan-out did not count."""
        self._discarded.update(children)

    def release(self, step: Step, message: Message, now: int) -> None:
        """Write the arguments and the time of a job whose inputs have ended."""
        body = entries.enqueued(message).body
        self._write(Awaiting(step.job, step.version, max(now, self._earliest), False, due=message.due, body=body))

    def end(self, message: Message, outcome: Done | Dead | Cancelled, now: int, *, has_ended: bool = False) -> None:
        """Write an end without a run. `has_ended` means that it replaces another end."""
        at = max(now, self._earliest)
        if has_ended:
            self._write(Replayed([message.id], message.queue, at))
        self._write(entries.ended(message, outcome, self._worker, at), message.properties.get("reply_to"))

    def describe(self, most: int, now: int, *, is_taking_over: bool) -> None:
        """Write the state of at most `most` changed jobs."""
        if not self._changed:
            return
        changed = {job: self._changed.pop(job) for job in list(islice(self._changed, most))}
        steps = self._table.steps(changed).values()
        calls = self._table.calls([step.job for step in steps if step.state in {"stalled", "skipped"}])
        causes = self._table.causes({step.cause for step in steps if step.cause})
        for step in steps:
            if (message := calls.get(step.job)) is not None:
                outcome = Dead("dependency", causes[step.cause].error) if step.cause else Cancelled()
                self.end(message, outcome, now, has_ended=changed[step.job] or is_taking_over)
            elif step.state not in SEEN:
                # A job that a former owner has released may have run, and a replay would hide that outcome.
                if changed[step.job] and (step.state == "pending" or not is_taking_over):
                    self._write(Replayed([step.job], step.queue, max(now, self._earliest)))
                self._write_wait(step, now)

    def take(self, now: int, *, is_last: bool) -> list[tuple[Entry, object]]:
        """Return the entries, each with the `reply_to` of its job. `is_last` includes progress that is not due."""
        if self._progressed and (is_last or now >= self._progress_at):
            for step in self._table.steps(self._progressed).values():
                if step.state == "pending":
                    self._write_wait(step, now)
            self._progressed, self._progress_at = set(), now + _PROGRESS_INTERVAL
        stored = self._table.steps(self._discarded)  # the children of a duplicate
        for job, queue in self._discarded.items():
            if job not in stored:
                self._write(Dropped([job], queue, now))
        taken, self._entries, self._discarded = self._entries, [], {}
        if changes_outcomes(taken):
            self._earliest = max(now, self._earliest) + 1
        return taken

    def _write_wait(self, step: Step, now: int) -> None:
        if step.state != "released":  # `release` has more to say
            progress = msgspec.json.encode(step.progress) if step.state == "pending" else None
            self._write(Awaiting(step.job, step.version, max(now, self._earliest), progress is not None, progress))

    def _write(self, entry: Entry, reply_to: object = None) -> None:
        self._entries.append((entry, reply_to))
