"""Sends the leader's waiting jobs to a worker in batches, and stores the changes. See `dibs.brokers.reconciling`.

A pass covers one task in one queue, and the control stream has the declaration of the last complete one. If that
differs, every job is checked. At other times only those are checked whose keys do not fit their task, such as the
jobs of outdated producers.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from dibs.brokers.flows.table import HoldingFlowTable
from dibs.brokers.rabbitmq.gate.decisions.barriers import Barriers
from dibs.brokers.rabbitmq.gate.decisions.declarations import Declarations, Pair
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle
from dibs.brokers.rabbitmq.gate.decisions.plain_backlog import PlainBacklog
from dibs.brokers.rabbitmq.gate.decisions.rewriting import Rewriter
from dibs.brokers.rabbitmq.gate.flows.names import id_of
from dibs.brokers.rabbitmq.gate.flows.reader import PART_BYTES
from dibs.brokers.rabbitmq.gate.leader.backlog import BacklogJob, flow_lane
from dibs.brokers.rabbitmq.gate.leader.worker_registry import Peer
from dibs.brokers.rabbitmq.gate.protocol import PlainAnswer, RevisedJobs, Revision
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Reconciled
from dibs.brokers.reconciling import BATCH_BYTES, BATCH_JOBS
from dibs.model.body import Body, read_body
from dibs.model.diagnostics import Unreconciled
from dibs.model.flows import known_arguments
from dibs.model.headers import KEYWORDS, TAGS, read_tags
from dibs.model.message import Message, without_headers
from dibs.schedules.task_catalog import NO_DECLARATION, TaskEntry

#: Ticks after which an unanswered batch is sent again. The order or the answer may have been lost.
RESEND_AFTER = 30
#: A job of the gate, or the name of one of the `UnreleasedMembers`.
_Job = BacklogJob | str
_NULL = msgspec.Raw(b"null")


@dataclass(slots=True)
class _Pass:
    """The work for one declaration of a task in one queue."""

    entry: TaskEntry
    #: It is not recorded as complete yet.
    is_new: bool
    checks_all: bool
    began: int
    #: The jobs to send. A new pass leaves those that arrived after its start for later, so that it ends.
    unsent: deque[_Job] = field(default_factory=deque)
    later: list[BacklogJob] = field(default_factory=list)
    #: The members of flows that may still lack their place in an order. Each leader reads them with their first keys.
    unplaced: list[BacklogJob] = field(default_factory=list)
    #: The batch that is under way: its jobs by token or name, its worker and its tick.
    sent: dict[str, _Job] = field(default_factory=dict)
    peer: Peer | None = None
    sent_at: int = 0

    @property
    def holds_debounced(self) -> bool:
        return self.is_new and bool(self.entry.debounce)

    @property
    def held_limit(self) -> str:
        return self.entry.limit_name if self.entry.is_ordered and (self.is_new or self.unplaced) else ""


class Passes:
    """The leader's side of reconciling."""

    def __init__(
        self,
        lifecycle: JobLifecycle,
        barriers: Barriers,
        rewriter: Rewriter,
        unreleased: UnreleasedMembers,
        *,
        has_ledger: bool,
    ) -> None:
        self._lifecycle = lifecycle
        self._backlog, self._registry = lifecycle.backlog, lifecycle.registry
        self._rewriter = rewriter
        self._unreleased = unreleased
        self._has_ledger = has_ledger
        self._declarations = Declarations(lifecycle.registry)
        self._plain = PlainBacklog(lifecycle.registry, barriers)
        #: All passes, and those with work to do.
        self._passes: dict[Pair, _Pass] = {}
        self._active: dict[Pair, _Pass] = {}
        #: This term's entries for the control stream, which may refuse them.
        self._recorded: dict[Pair, Reconciled] = {}
        self._answers: list[RevisedJobs] = []
        self._has_ticked = False
        #: The tasks with a pass under way, and the lanes in which each task's jobs must not start meanwhile.
        self.unreconciled: list[Unreconciled] = []
        self.held: dict[str, set[str]] = {}

    def on_answer(self, answer: RevisedJobs | PlainAnswer) -> None:
        """Keep a worker's answer for the next step."""
        if isinstance(answer, RevisedJobs):
            self._answers.append(answer)
        else:
            self._plain.on_answer(answer)

    def tick(self) -> None:
        """Check the new waiting jobs in the next step. A job that starts sooner is checked by its executor."""
        self._has_ticked = True

    def advance(self, now: int) -> None:
        """Store the answers, and send the next batches."""
        has_changed = self._declarations.update()
        has_ticked, self._has_ticked = self._has_ticked, False
        if not (has_changed or has_ticked or self._active):
            return
        for pair in self._unreleased.find_pairs() if has_changed else ():
            self._declarations.add_waiting(pair)
        if has_changed or has_ticked or any(each.holds_debounced for each in self._active.values()):
            self._add_arrivals()
        if self._declarations.update() or has_changed:  # the arrivals may have had unknown tasks
            self._follow_declarations(now)
        while self._answers:
            self._store(self._answers.pop(0), now)
        if self._plain.advance(may_repeat=has_ticked):
            self._lifecycle.step.next_at = now
        for pair, each in list(self._active.items()):
            self._send(pair, each)
            while each.unplaced and (
                each.unplaced[-1].is_checked or not self._lifecycle.is_waiting(each.unplaced[-1])
            ):
                each.unplaced.pop()
            if each.is_new and not (each.unsent or each.sent or pair in self._plain.pairs):
                self._complete(pair, each)
                self._send(pair, each)
            if not (each.is_new or each.unsent or each.sent):
                del self._active[pair]
        self._summarize()

    def _add_arrivals(self) -> None:
        jobs = self._backlog.jobs
        for job in self._waiting(jobs[token] for token in self._lifecycle.take_newly_waiting() if token in jobs):
            pair = _pair_of(job)
            self._declarations.add_waiting(pair)
            each = self._passes.get(pair)
            if each is not None and not job.is_checked and not each.entry.fits(job.keys):
                self._active[pair] = each
                is_awaited = each.holds_debounced and (job.message.enqueued or 0) <= each.began
                can_wait = each.is_new and not is_awaited and pair not in self._plain.unserved
                (each.later if can_wait else each.unsent).append(job)

    def _follow_declarations(self, now: int) -> None:
        before, self._passes, begun = self._passes, {}, {}
        for pair, entry in sorted(self._declarations.tasks.items()):
            if pair in before and before[pair].entry.declaration == entry.declaration:
                self._passes[pair] = before[pair]
            else:
                self._passes[pair] = begun[pair] = self._begin(pair, entry, now, has_changed=pair in before)
        for pair in before.keys() - self._passes.keys():
            self._plain.remove(pair)
        self._active = {pair: each for pair, each in self._active.items() if pair in self._passes} | begun
        jobs = [job for job in self._backlog.jobs.values() if _pair_of(job) in begun] if begun else []
        for job in sorted(jobs, key=attrgetter("place")):
            job.is_checked, each = False, begun[_pair_of(job)]
            each.unsent.append(job)
            if job.is_member and each.entry.is_ordered and not each.entry.fits(job.keys):
                each.unplaced.append(job)
        for pair, each in begun.items():
            if each.is_new:
                each.unsent += self._unreleased.find(pair, each.entry)

    def _begin(self, pair: Pair, entry: TaskEntry, now: int, *, has_changed: bool) -> _Pass:
        (task, queue), control = pair, self._lifecycle.control
        last = self._recorded.get(pair) or control.find_reconciled(task, queue)
        is_new = has_changed or entry.declaration != (last.declaration if last else NO_DECLARATION)
        self._plain.remove(pair)
        # Without the control stream, every leader would take each order for a new one.
        if self._has_ledger and queue == entry.queue and _is_gated(entry) and not (last and last.is_gated):
            self._lifecycle.step.newly_gated.append(task)
            if entry.debounce or entry.is_ordered:
                self._plain.add(pair, now)
        # Without an earlier declaration, the keys show every change but one of tags, costs or private arguments.
        has_record = last is not None or task in control.reconciled
        may_differ = has_changed or has_record or bool(entry.selection.tags) or entry.is_private or entry.has_costs
        return _Pass(entry, is_new, checks_all=is_new and may_differ, began=now)

    def _send(self, pair: Pair, each: _Pass) -> None:
        peers = [peer for peer in self._registry.available() if peer.may_reconcile(*pair)]
        if each.sent and each.peer in peers and self._lifecycle.ticks < each.sent_at + RESEND_AFTER:
            return
        each.unsent.extendleft(reversed(each.sent.values()))
        each.sent.clear()
        if not each.unsent:
            return
        busy = {other.peer for other in self._active.values() if other.sent}
        peer, size_bytes = next((peer for peer in reversed(peers) if peer not in busy), None), 0
        while peer is not None and each.unsent and len(each.sent) < BATCH_JOBS and size_bytes < BATCH_BYTES:
            job = each.unsent.popleft()
            if (message := self._load(job, each)) is not None:
                token = job if isinstance(job, str) else job.token
                each.sent[token], each.peer, each.sent_at = job, peer, self._lifecycle.ticks
                peer.code.batch[token], peer.needs_order = message, True
                size_bytes += len(message.body) if isinstance(job, str) else job.size_bytes

    def _load(self, job: _Job, each: _Pass) -> Message | None:
        """Return the message of a job that a worker must see."""
        if isinstance(job, str):
            each.unsent += self._unreleased.find_released(job)
            return self._unreleased.load(job)
        if job.is_checked or not self._lifecycle.is_waiting(job):
            return None
        return self._backlog.load(job) if each.checks_all or not each.entry.fits(job.keys) else None

    def _store(self, revised: RevisedJobs, now: int) -> None:
        asked = (each for (task, _), each in self._active.items() if task == revised.task and each.sent)
        each = next((each for each in asked if each.peer is not None and each.peer.inbox == revised.inbox), None)
        if each is None:
            return
        for token, revision in revised.jobs.items():
            job = each.sent.pop(token, None)
            if isinstance(job, str):
                each.unsent += self._unreleased.find_released(job)
                if revision is not None:
                    self._unreleased.add_tags(job, revision, now)
            elif (
                job is not None and job.token == token and self._lifecycle.is_waiting(job)
            ):  # a merge changes the token
                job.is_checked = True
                if revision is not None:
                    self._rewriter.revise(job, revision, now)

    def _complete(self, pair: Pair, each: _Pass) -> None:
        each.is_new = each.checks_all = False
        each.unsent, each.later = deque(each.later), []
        task, queue = pair
        self._recorded[pair] = Reconciled(
            task, each.entry.declaration or NO_DECLARATION, _is_gated(each.entry), queue
        )
        self._lifecycle.step.to_control.append(self._recorded[pair])

    def _summarize(self) -> None:
        unserved = self._plain.unserved
        busy = {pair: each for pair, each in self._active.items() if each.unsent or each.sent or pair not in unserved}
        found = (Unreconciled(task=task, held_limit=each.held_limit) for (task, _), each in busy.items())
        self.unreconciled = list(dict.fromkeys(found))
        limits = {each.held_limit for each in self.unreconciled if each.held_limit}
        held = [pair for pair, each in self._passes.items() if each.entry.limit_name in limits] if limits else []
        self.held = {}
        for pair in [*held, *(pair for pair, each in busy.items() if each.holds_debounced)]:
            lanes = self.held.setdefault(pair[0], set())
            if pair[1] not in lanes:
                queues = self._declarations.queues(pair)
                lanes.update(queues, map(flow_lane, queues))
        for peer in self._registry.peers.values():
            has_pass = any(peer.may_reconcile(*pair) for pair in busy)
            peer.needs_order |= has_pass != peer.code.has_pass
            peer.code.has_pass = has_pass

    def _waiting(self, jobs: Iterable[BacklogJob]) -> list[BacklogJob]:
        waiting = (job for job in jobs if job.message.task and self._lifecycle.is_waiting(job))
        return sorted(waiting, key=attrgetter("place"))


class UnreleasedMembers:
    """The pending members, and the ready ones that the gate does not have yet, by their names in the tables.

    They get only tags from a pass. The ledger stores a new tag at once, and the log with its next snapshot. If a new
    leader comes before that, the worker that receives the job adds the tag again.
    """

    def __init__(self, lifecycle: JobLifecycle, table: HoldingFlowTable) -> None:
        self._lifecycle = lifecycle
        self._table = table

    def find_pairs(self) -> list[Pair]:
        """Return their tasks and queues."""
        return self._table.unreleased_tasks()

    def find(self, pair: Pair, entry: TaskEntry) -> list[str]:
        """Return those that a worker must see after a change to this declaration."""
        if entry.declaration == NO_DECLARATION:
            return []
        return self._table.unreleased(*pair, only_fan_outs=not entry.selection.tags)

    def load(self, name: str) -> Message | None:
        """Return a member for a batch. None if it is released, or if a server might refuse its size."""
        if (call := self._find_call(name)) is None:
            return None
        call = _without_placeholders(call)
        return call if len(call.body) <= PART_BYTES else None

    def find_released(self, name: str) -> list[BacklogJob]:
        """Return the gate's job of a member that was released during the pass."""
        return [job for job in self._lifecycle.backlog.find(id_of(name)) if job.is_member]

    def add_tags(self, name: str, revision: Revision, now: int) -> None:
        """Give a member the tags that a worker has found, unless it is released."""
        if (call := self._find_call(name)) is None or (tags := read_tags(revision.headers) | call.tags) == call.tags:
            return
        call = replace(call, headers=call.headers | {TAGS: tags})
        self._table.set_calls({name: call})
        entry = entries.Merged(call.id, call.id, now, call.due, call.priority, call.expires, entries.enqueued(call))
        self._lifecycle.step.records.append((entry, None))

    def _find_call(self, name: str) -> Message | None:
        step = self._table.steps([name]).get(name)
        return self._table.calls([name])[name] if step and step.state in {"pending", "ready"} else None


def _without_placeholders(call: Message) -> Message:
    """Keep what tags need. The rest of a body grows with the number of inputs."""
    if (body := read_body(call.body)) is None or body.inputs is None:
        return call
    given = known_arguments(call)
    known = Body(
        [value or _NULL for value in given.args],
        {name: value or _NULL for name, value in given.kwargs.items()},
        given.names,
        inputs=replace(body.inputs, jobs=body.inputs.jobs[:1]),
    )
    return without_headers(replace(call, body=known.encode()), KEYWORDS)


def _pair_of(job: BacklogJob) -> Pair:
    return job.message.task or "", job.message.queue


def _is_gated(entry: TaskEntry) -> bool:
    return bool(entry.limit_name or entry.selection.unique or entry.selection.fair)
