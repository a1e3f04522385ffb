"""One application of records to the tables, in memory as far as possible.

It reads the steps of the records, and then follows the edges level by level, as long as something ends or stops being
ended. A level costs two reads, or three if a job stalls, whatever the number of records.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import astuple, replace

from dibs.brokers.flows import reading, rules, statements
from dibs.brokers.flows.contract import Cause
from dibs.brokers.flows.reading import listed
from dibs.brokers.flows.records import End, Record
from dibs.brokers.flows.rules import SEEN, State, Step
from dibs.brokers.tables.connection import Connection

#: What the dependents know of a job: its end and, if it is stalled, its cause.
_Shown = tuple[End | None, str | None]
_UNFINISHED: _Shown = None, None


@dataclass(slots=True)
class Effects:
    """What a batch of records has changed in all. The steps have their new state."""

    #: They can run: their inputs have ended, or they have none, or they were retried or replayed. See `Step.waits`.
    ready: list[Step] = field(default_factory=list)
    #: They wait: they are new, have fanned out, or wait again after a replay.
    pending: list[Step] = field(default_factory=list)
    #: They are dead with reason `dependency`, or have another cause than before.
    stalled: list[tuple[Step, Cause]] = field(default_factory=list)
    #: They are cancelled, because an input that must succeed was.
    skipped: list[Step] = field(default_factory=list)
    #: A record has ended them.
    ended: list[Step] = field(default_factory=list)
    #: They are still pending, with another `Step.progress`.
    progressed: list[Step] = field(default_factory=list)
    #: The job and version of each released run that a record has ended or replaced.
    finished_runs: list[tuple[str, int]] = field(default_factory=list)
    #: The earlier state of each job in the lists above. None if it is new.
    before: dict[str, State | None] = field(default_factory=dict)


class _FlowRow(msgspec.Struct, gc=False):
    """What is added to a row of `dibs_flows`."""

    flow: str
    namespace: str
    steps: int = 0
    unfinished: int = 0
    pending: int = 0
    stalled: int = 0
    changed: int = 0

    def add(self, step: Step, sign: int) -> None:
        self.steps += sign
        self.unfinished += sign * (step.state not in SEEN)
        self.pending += sign * (step.state == "pending")
        self.stalled += sign * (step.state == "stalled")
        self.changed = max(self.changed, step.changed)


class Update:
    """Used once. See `FlowTable` for the arguments."""

    def __init__(self, connection: Connection, prefix: str, *, holds_calls: bool) -> None:
        self._connection = connection
        self._prefix = prefix
        self._holds_calls = holds_calls
        #: The steps as they were, or None if they are new, and as they are.
        self._old: dict[str, Step | None] = {}
        self._steps: dict[str, Step] = {}
        #: What the counts of its dependents say about a job, if that may differ from its old step.
        self._shown: dict[str, _Shown] = {}
        #: The last record that counted, and the last inputs, of the steps whose rows do not have them yet.
        self._records: dict[str, Record] = {}
        self._inputs: dict[str, Sequence[tuple[str, bool, bool]]] = {}
        #: The jobs whose rows are outdated, in order, and the new ones that have a row.
        self._unwritten: dict[str, None] = {}
        self._added: set[str] = set()

    def run(self, records: Sequence[Record]) -> Effects:
        """Apply the records."""
        self._load(_named(records))
        self._follow(records)
        self._count_inputs()
        touched = list(self._unwritten)
        while touched:
            self._decide(touched)
            touched = self._tell_dependents(touched)
        return self._finish()

    def _load(self, jobs: Iterable[str]) -> None:
        if missing := [job for job in dict.fromkeys(jobs) if job not in self._old]:
            self._old.update(dict.fromkeys(missing))
            for step in reading.steps(self._connection, missing).values():
                self._old[step.job], self._steps[step.job] = step, replace(step)

    def _follow(self, records: Iterable[Record]) -> None:
        for record in records:
            if (step := rules.follow(self._steps.get(record.job), record)) is not None:
                self._steps[record.job], self._records[record.job], self._unwritten[record.job] = step, record, None
                if record.inputs:
                    self._inputs[record.job] = record.inputs
                if record.children:
                    self._follow(record.children)

    def _count_inputs(self) -> None:
        """Count new inputs as they were before these records. Their changes then arrive as for any dependent."""
        for job, inputs in self._inputs.items():
            for name, must_succeed, _ in inputs:
                if (old := self._old[name]) is not None:
                    rules.count(self._steps[job], None, SEEN.get(old.state), old.changed, must_succeed)

    def _decide(self, jobs: Iterable[str]) -> None:
        stalled = []
        for job in jobs:
            step = self._steps[job]
            if (state := rules.decide(step)) != step.state:
                step.state, step.cause = state, None
            if state == "stalled":
                stalled.append(job)
        if stalled:
            self._write()
            for job, cause in self._connection.execute(statements.FIRST_CAUSES, (listed(stalled),)).fetchall():
                self._steps[job].cause, self._unwritten[job] = cause, None

    def _tell_dependents(self, jobs: Iterable[str]) -> list[str]:
        """Count the changes of these jobs in their dependents, and return those."""
        changes: dict[str, tuple[End | None, End | None, int]] = {}
        for job in jobs:
            step, old = self._steps[job], self._old[job]
            before = self._shown.get(job) or (_UNFINISHED if old is None else (SEEN.get(old.state), old.cause))
            if (after := (SEEN.get(step.state), step.cause)) != before:
                self._shown[job], changes[job] = after, (before[0], after[0], step.changed)
        if not changes:
            return []
        self._write_inputs()
        edges = self._connection.execute(statements.DEPENDENTS, (listed(changes),)).fetchall()
        self._load(job for _, job, _ in edges)
        touched: dict[str, None] = {}
        for name, job, must_succeed in edges:
            if (dependent := self._steps.get(job)) is not None:
                rules.count(dependent, *changes[name], must_succeed)
                touched[job] = None
        self._unwritten |= touched
        return list(touched)

    def _finish(self) -> Effects:
        effects = Effects()
        stalled: list[Step] = []
        lists = {"ready": effects.ready, "pending": effects.pending, "stalled": stalled, "skipped": effects.skipped}
        flows: dict[str, _FlowRow] = {}
        for job, step in self._steps.items():
            if step == (old := self._old[job]):
                continue
            if (flow := flows.get(step.flow)) is None:
                flow = flows[step.flow] = _FlowRow(step.flow, self._prefix)
            flow.add(step, 1)
            if old is not None:
                flow.add(old, -1)
            effects.before[job] = None if old is None else old.state
            if old is not None and (old.state, old.version, old.cause) == (step.state, step.version, step.cause):
                if step.state == "pending":
                    effects.progressed.append(step)
                continue
            if old is not None and old.state == "released":
                effects.finished_runs.append((job, old.version))
            lists.get(step.state, effects.ended).append(step)
        if not self._holds_calls:
            for step in effects.ready:
                step.state, self._unwritten[step.job] = "released", None
        self._write()
        self._write_rows(statements.COUNT_FLOW, [astuple(flows[flow]) for flow in sorted(flows)])
        causes = reading.causes(self._connection, {step.cause for step in stalled if step.cause})
        effects.stalled = [(step, causes[step.cause or ""]) for step in stalled]
        return effects

    def _write(self) -> None:
        self._write_inputs()
        added, ended, changed = [], [], []
        for job in self._unwritten:
            row = astuple(self._steps[job])
            if (record := self._records.get(job)) is None:
                changed.append(row)
                continue
            row += record.detail, record.data if record.state == "done" else None
            (ended if self._has_row(job) else added).append(row)
        if self._holds_calls:
            self._delete(statements.DELETE_CALLS, [row[0] for row in ended])
            calls = [(job, each.data) for job, each in self._records.items() if each.data and each.state not in SEEN]
            self._write_rows(statements.ADD_CALL, calls)
        self._write_rows(statements.ADD_STEP, added)
        self._write_rows(statements.SET_END, ended)
        self._write_rows(statements.SET_STEP, changed)
        self._added.update(row[0] for row in added)
        self._records, self._unwritten = {}, {}

    def _write_inputs(self) -> None:
        inputs, self._inputs = self._inputs, {}
        self._delete(statements.DELETE_INPUTS, [job for job in inputs if self._has_row(job)])
        rows = [
            (job, place, name, int(must_succeed), int(needs_result))
            for job, own in inputs.items()
            for place, (name, must_succeed, needs_result) in enumerate(own)
        ]
        self._write_rows(statements.ADD_INPUT, rows)

    def _has_row(self, job: str) -> bool:
        return self._old[job] is not None or job in self._added

    def _write_rows(self, statement: str, rows: Sequence[tuple[object, ...]]) -> None:
        if rows:
            self._connection.executemany(statement, rows)

    def _delete(self, statement: str, jobs: Collection[str]) -> None:
        if jobs:
            self._connection.execute(statement, (listed(jobs),))


def _named(records: Iterable[Record]) -> Iterator[str]:
    """Yield the ids of the records and their inputs."""
    for record in records:
        yield record.job
        for name, _, _ in record.inputs:
            yield name
        if record.children:
            yield from _named(record.children)
