"""One application of records to the tables, in memory as far as possible.

It reads the steps of the records, and then follows the edges level by level, as long as something ends or stops being
ended. A level costs two reads, or four if a job stalls, whatever the number of records. A change that travels far,
such as a failure at the start of a long chain, reads ever more levels at a time.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec
from msgspec.structs import astuple, replace

from dibs.brokers.flows import reading, rules, statements
from dibs.brokers.flows.contract import Cause
from dibs.brokers.flows.reading import listed
from dibs.brokers.flows.records import End, FlowRecord
from dibs.brokers.flows.rules import SEEN, State, Step
from dibs.brokers.tables.connection import Connection

#: What the dependents know of a job: its end and, if it is stalled, its cause.
_Shown = tuple[End | None, str | None]
_UNFINISHED: _Shown = None, None
#: A job's end before and after a change, and the time of that change.
_Change = tuple[End | None, End | None, int]

#: The levels that are read one by one.
_SHALLOW = 3
#: The least jobs that are read ahead, and the most inputs that are read for a job that may not stall.
_FEW = 64


@dataclass(slots=True)
class Effects:
    """What a batch of records has changed in all. The steps have their new state."""

    #: They can run: their inputs have ended, or they have none, or they were retried or replayed. See `Step.waits`.
    ready: list[Step] = field(default_factory=list)
    #: They wait: they are new, have fanned out, or wait again after a replay.
    pending: list[Step] = field(default_factory=list)
    #: They are dead with reason `dependency`, or have another cause than before.
    stalled: list[tuple[Step, Cause]] = field(default_factory=list)
    #: They are cancelled, because an input that must succeed was, or because they are marked.
    skipped: list[Step] = field(default_factory=list)
    #: They would be skipped too, but are beyond `most_skips`. The broker must end them with records of their own.
    overdue: list[Step] = field(default_factory=list)
    #: A record has ended them.
    ended: list[Step] = field(default_factory=list)
    #: They are still pending or stalled, with other counts of their inputs.
    progressed: list[Step] = field(default_factory=list)
    #: The dead letters that run again. The jobs that depend on them must lose their expiry.
    replayed: list[str] = field(default_factory=list)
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


class ReadAhead:
    """The first three reads of an update. They travel with the caller's next statement, which must change no flow."""

    def __init__(self, connection: Connection, jobs: Sequence[str]) -> None:
        self.jobs, ids = jobs, (listed(jobs),)
        self.steps = connection.execute(statements.STEPS, ids), connection.execute(statements.DEPENDENT_STEPS, ids)
        self.edges = connection.execute(statements.DEPENDENTS, ids)


class Update:
    """Used once. See `FlowTable` for the arguments."""

    def __init__(self, connection: Connection, prefix: str, *, holds_calls: bool, most_skips: int | None) -> None:
        self._connection = connection
        self._prefix = prefix
        self._holds_calls = holds_calls
        self._skips_left = math.inf if most_skips is None else most_skips
        self._overdue: dict[str, Step] = {}
        #: The steps as they were, or None if they are new, and as they are.
        self._old: dict[str, Step | None] = {}
        self._steps: dict[str, Step] = {}
        #: The last record that counted for each job.
        self._records: dict[str, FlowRecord] = {}
        #: The edges that are known, in both directions.
        self._inputs: dict[str, Sequence[tuple[str, bool, bool]]] = {}
        self._dependents: dict[str, list[tuple[str, bool]]] = {}
        #: What the counts of its dependents say about a job, if that may differ from its old step.
        self._shown: dict[str, _Shown] = {}
        #: `FlowRecord.nested` of the new inputs.
        self._nested: dict[str, int] = {}
        #: `FlowRecord.origin` of the new fan-outs. It lacks the former inputs if those are still in the table.
        self._origins: dict[str, Sequence[str]] = {}
        self._replayed: list[str] = []
        #: The jobs that have fanned out, and may not be `NESTED` among the inputs of their parents yet.
        self._fan_outs: list[str] = []

    def run(self, records: Sequence[FlowRecord], ahead: ReadAhead | None = None) -> Effects:
        """Apply the records."""
        if ahead is not None:
            for step in (Step(*row) for found in ahead.steps for row in found):
                self._old[step.job], self._steps[step.job] = step, replace(step)
            self._dependents = {job: [] for job in ahead.jobs}
            for name, job, must_succeed in ahead.edges:
                self._dependents[name].append((job, must_succeed))
        self._load(_named(records))
        self._follow(records)
        self._store_inputs()
        touched, level = list(self._records), 0
        while touched:
            self._decide(touched)
            changes = self._find_changes(touched)
            if unknown := [job for job in changes if job not in self._dependents]:
                (self._load_dependents if level < _SHALLOW else self._read_ahead)(unknown)
            touched, level = self._tell_dependents(changes), level + 1
        return self._finish()

    def _follow(self, records: Iterable[FlowRecord]) -> None:
        for record in records:
            old = self._steps.get(record.job)
            if old is not None and rules.shows_replay(old, record):
                self._replayed.append(record.job)
            if (step := rules.follow(old, record)) is not None:
                self._steps[record.job], self._records[record.job] = step, record
                if record.inputs:
                    self._take_inputs(step, record)
                if record.children:
                    self._follow(record.children)
            elif old is not None and record.inputs and not (old.inputs or record.children):
                self._take_inputs(old, record)  # its end has overtaken a dump, but its parent's progress needs them

    def _take_inputs(self, step: Step, record: FlowRecord) -> None:
        if record.origin or step.has_fanned_out:
            former = (name for name, _, _ in self._inputs.get(step.job, ()))
            self._origins[step.job] = record.origin or (step.job, *former)
        step.inputs = step.awaited = len(record.inputs)
        step.dead = step.cancelled = step.needed_dead = step.needed_cancelled = 0
        self._inputs[step.job], self._nested[step.job] = record.inputs, record.nested
        if step.has_fanned_out:  # the fan-out of a child may have arrived first
            children = (self._steps.get(name) for name, _, _ in record.inputs)
            self._fan_outs += step.job, *(child.job for child in children if child and child.has_fanned_out)

    def _store_inputs(self) -> None:
        """Count new inputs as they were before these records. Their changes then arrive as for any dependent."""
        rows = self._list_origins()
        replaced = [job for job in self._inputs if self._old[job] is not None]
        self._change(statements.DELETE_INPUTS, replaced + [job + statements.ORIGIN for job in self._origins])
        for job, inputs in self._inputs.items():
            nested = self._nested[job]
            for index, (name, must_succeed, needs_result) in enumerate(inputs):
                place = index + statements.NESTED if index < nested else index
                rows.append((job, place, name, int(must_succeed), int(needs_result)))
                if (old := self._old[name]) is not None:
                    rules.count(self._steps[job], None, SEEN.get(old.state), old.changed, must_succeed)
        self._write(statements.ADD_INPUT, rows)

    def _list_origins(self) -> list[tuple[str, int, str, int, int]]:
        """Return the rows of `dibs_inputs` that remember what the new fan-outs have waited for."""
        known = filter(None, (self._old[job] for job, origin in self._origins.items() if len(origin) == 1))
        stored = [step.job for step in known if step.inputs]
        if stored:
            for job, inputs in reading.inputs(self._connection, stored).items():
                self._origins[job] = job, *(name for name, _, _ in inputs)
        return [
            (job + statements.ORIGIN, place, name, 0, 0)
            for job, origin in self._origins.items()
            for place, name in enumerate(origin)
        ]

    def _decide(self, jobs: Iterable[str]) -> None:
        stalled = []
        for job in jobs:
            step = self._steps[job]
            if (state := rules.decide(step)) != step.state:
                if state == "skipped" and self._skips_left <= 0:
                    self._overdue[job] = step
                    continue
                self._skips_left -= state == "skipped"
                step.state, step.cause = state, None
            if state == "stalled":
                stalled.append(job)
        self._load_inputs(stalled)
        for job in stalled:
            needed = (self._steps.get(name) for name, must_succeed, _ in self._inputs[job] if must_succeed)
            self._steps[job].cause = rules.first_cause(needed)

    def _find_changes(self, jobs: Iterable[str]) -> dict[str, _Change]:
        """Return the changes of these jobs that their dependents have not counted."""
        changes = {}
        for job in jobs:
            step, old = self._steps[job], self._old[job]
            before = self._shown.get(job) or (_UNFINISHED if old is None else (SEEN.get(old.state), old.cause))
            if (after := (SEEN.get(step.state), step.cause)) != before:
                self._shown[job], changes[job] = after, (before[0], after[0], step.changed)
        return changes

    def _tell_dependents(self, changes: Mapping[str, _Change]) -> list[str]:
        """Count these changes, and return the jobs whose counts they are in."""
        touched: dict[str, None] = {}
        for name, change in changes.items():
            for job, must_succeed in self._dependents[name]:
                if (dependent := self._steps.get(job)) is not None:
                    rules.count(dependent, *change, must_succeed)
                    touched[job] = None
        return list(touched)

    def _load(self, jobs: Iterable[str]) -> None:
        if missing := [job for job in dict.fromkeys(jobs) if job not in self._old]:
            self._old.update(dict.fromkeys(missing))
            for step in reading.steps(self._connection, missing).values():
                self._old[step.job], self._steps[step.job] = step, replace(step)

    def _load_dependents(self, jobs: Collection[str]) -> None:
        self._dependents |= {job: [] for job in jobs}
        edges = self._connection.execute(statements.DEPENDENTS, (listed(jobs),)).fetchall()
        for name, job, must_succeed in edges:
            self._dependents[name].append((job, must_succeed))
        self._load(job for _, job, _ in edges if not job.endswith(statements.ORIGIN))

    def _load_inputs(self, jobs: Iterable[str]) -> None:
        if missing := [job for job in jobs if job not in self._inputs]:
            found = reading.inputs(self._connection, missing)
            self._inputs |= found
            self._load(name for inputs in found.values() for name, _, _ in inputs)

    def _read_ahead(self, jobs: Collection[str]) -> None:
        """Load the dependents of these jobs, and of as many further ones as have been visited so far."""
        most = max(_FEW, len(self._dependents))
        below = [job for (job,) in self._connection.execute(statements.BELOW, (listed(jobs), most))]
        self._load_dependents([job for job in dict.fromkeys((*jobs, *below)) if job not in self._dependents])
        self._load_inputs(job for job in below if job in self._steps and self._steps[job].inputs <= _FEW)

    def _finish(self) -> Effects:
        changed = [step for job, step in self._steps.items() if step != self._old[job]]
        effects = Effects(overdue=list(self._overdue.values()), replayed=self._replayed)
        stalled: list[Step] = []
        lists = {"ready": effects.ready, "pending": effects.pending, "stalled": stalled, "skipped": effects.skipped}
        for step in changed:
            old = self._old[step.job]
            effects.before[step.job] = None if old is None else old.state
            if old is None or (old.state, old.version, old.cause) != (step.state, step.version, step.cause):
                lists.get(step.state, effects.ended).append(step)
                if old is not None and old.state == "released":
                    effects.finished_runs.append((step.job, old.version))
            elif step.state in {"pending", "stalled"}:
                effects.progressed.append(step)
        if not self._holds_calls:
            for step in effects.ready:
                step.state = "released"
        if effects.ended:  # the step of an ended parent no longer shows that it has fanned out
            self._change(statements.NEST, self._fan_outs)
        self._store_steps(changed)
        self._change(statements.NEST, self._fan_outs)
        self._count_flows(changed)
        causes = reading.causes(self._connection, {step.cause or "" for step in stalled})
        effects.stalled = [(step, causes[step.cause or ""]) for step in stalled]
        return effects

    def _store_steps(self, steps: Iterable[Step]) -> None:
        added: list[tuple[Any, ...]] = []
        replaced, counted = added.copy(), added.copy()
        for step in steps:
            if (record := self._records.get(step.job)) is None:
                counted.append(astuple(step))
            else:
                row = *astuple(step), record.detail, record.data if record.state == "done" else None
                (added if self._old[step.job] is None else replaced).append(row)
        self._write(statements.ADD_STEP, added)
        self._write(statements.SET_END, replaced)
        self._write(statements.SET_STEP, counted)
        if self._holds_calls:
            self._change(statements.DELETE_CALLS, [row[0] for row in replaced])
            calls = [(job, each.data) for job, each in self._records.items() if each.data and each.state not in SEEN]
            self._write(statements.ADD_CALL, calls)

    def _count_flows(self, steps: Iterable[Step]) -> None:
        flows: dict[str, _FlowRow] = {}
        for step in steps:
            if (flow := flows.get(step.flow)) is None:
                flow = flows[step.flow] = _FlowRow(step.flow, self._prefix)
            flow.add(step, 1)
            if (old := self._old[step.job]) is not None:
                flow.add(old, -1)
        self._write(statements.COUNT_FLOW, [astuple(flows[flow]) for flow in sorted(flows)])

    def _write(self, statement: str, rows: Sequence[tuple[Any, ...]]) -> None:
        if rows:
            self._connection.executemany(statement, rows)

    def _change(self, statement: str, jobs: Collection[str]) -> None:
        if jobs:
            self._connection.execute(statement, (listed(jobs),))


def _named(records: Iterable[FlowRecord]) -> Iterator[str]:
    """Yield the ids of the records and their inputs."""
    for record in records:
        yield record.job
        for name, _, _ in record.inputs:
            yield name
        if record.children:
            yield from _named(record.children)
