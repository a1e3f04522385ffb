"""Sends the owner's waiting jobs to a worker in batches, and stores the changes. See `dibs.brokers.reconciling`.

The control stream has the declaration of each task's last complete pass. If it differs, every job is checked. At
other times only those are checked whose keys do not fit their task, such as the jobs of outdated producers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import attrgetter

from dibs.brokers.rabbitmq.gate.backlog import GatedJob
from dibs.brokers.rabbitmq.gate.decisions.declarations import Declarations
from dibs.brokers.rabbitmq.gate.decisions.lineup import Lineup
from dibs.brokers.rabbitmq.gate.decisions.markers import Markers
from dibs.brokers.rabbitmq.gate.decisions.plain_backlog import PlainBacklog
from dibs.brokers.rabbitmq.gate.decisions.rewriting import Rewriter
from dibs.brokers.rabbitmq.gate.protocol import PlainAnswer, Revised
from dibs.brokers.rabbitmq.gate.worker_registry import Peer
from dibs.brokers.rabbitmq.ledger.entries import Reconciled
from dibs.brokers.reconciling import BATCH_BYTES, BATCH_JOBS
from dibs.model.facts import Unreconciled
from dibs.schedules.catalog import PLAIN, TaskEntry

#: Ticks after which an unanswered batch is sent again. The order or the answer may have been lost.
RESEND_AFTER = 30


@dataclass(slots=True)
class _Pass:
    """The work for one declaration of a task."""

    entry: TaskEntry
    #: It is not recorded as complete yet.
    is_new: bool
    checks_all: bool
    began: int
    #: The jobs to send. A new pass leaves those that arrived after its start for later, so that it ends.
    unsent: deque[GatedJob] = field(default_factory=deque)
    later: list[GatedJob] = field(default_factory=list)
    #: The members of flows that may still lack their place in an order. Each owner reads them with their first keys.
    unplaced: list[GatedJob] = field(default_factory=list)
    #: The batch that is under way: its jobs by token, its worker and its tick.
    sent: dict[str, GatedJob] = field(default_factory=dict)
    peer: Peer | None = None
    sent_at: int = 0

    @property
    def holds_debounced(self) -> bool:
        return self.is_new and bool(self.entry.debounce)

    @property
    def held_limit(self) -> str:
        return self.entry.limit_name if self.entry.is_ordered and (self.is_new or self.unplaced) else ""


class Passes:
    """The owner's side of reconciling."""

    def __init__(self, lineup: Lineup, markers: Markers, rewriter: Rewriter, *, has_ledger: bool) -> None:
        self._lineup = lineup
        self._backlog, self._registry = lineup.backlog, lineup.registry
        self._rewriter = rewriter
        self._has_ledger = has_ledger
        self._declarations = Declarations(lineup.registry)
        self._plain = PlainBacklog(lineup.registry, markers)
        #: By task: all passes, and those with work to do.
        self._passes: dict[str, _Pass] = {}
        self._active: dict[str, _Pass] = {}
        #: This term's entries for the control stream, which may refuse them.
        self._recorded: dict[str, Reconciled] = {}
        self._answers: list[Revised] = []
        self._has_ticked = False
        #: The tasks with a pass under way, and those whose jobs must not start meanwhile.
        self.unreconciled: list[Unreconciled] = []
        self.held: frozenset[str] = frozenset()

    def on_answer(self, answer: Revised | PlainAnswer) -> None:
        """Keep a worker's answer for the next step."""
        if isinstance(answer, Revised):
            self._answers.append(answer)
        else:
            self._plain.on_answer(answer)

    def tick(self) -> None:
        """Look at the new waiting jobs in the next step. A job that starts sooner is checked by its executor."""
        self._has_ticked = True

    def advance(self, now: int) -> None:
        """Store the answers, and send the next batches."""
        has_changed = self._declarations.update()
        has_ticked, self._has_ticked = self._has_ticked, False
        if not (has_changed or has_ticked or self._active):
            return
        if has_changed or has_ticked or any(each.holds_debounced for each in self._active.values()):
            self._add_arrivals()
        if self._declarations.update() or has_changed:  # the arrivals may have had unknown tasks
            self._follow_declarations(now)
        while self._answers:
            self._store(self._answers.pop(0), now)
        if self._plain.advance(may_repeat=has_ticked):
            self._lineup.step.next_at = now
        for task, each in list(self._active.items()):
            self._send(task, each)
            while each.unplaced and (each.unplaced[-1].is_checked or not self._lineup.is_waiting(each.unplaced[-1])):
                each.unplaced.pop()
            if each.is_new and not (each.unsent or each.sent or task in self._plain.queues):
                self._complete(task, each)
                self._send(task, each)
            if not (each.is_new or each.unsent or each.sent):
                del self._active[task]
        self._summarize()

    def _add_arrivals(self) -> None:
        jobs = self._backlog.jobs
        for job in self._waiting(jobs[token] for token in self._lineup.take_lined_up() if token in jobs):
            task = job.message.task or ""
            self._declarations.add_waiting(job.message.queue, task)
            each = self._passes.get(task)
            if each is not None and not job.is_checked and not each.entry.fits(job.keys):
                self._active[task] = each
                is_awaited = each.holds_debounced and (job.message.enqueued or 0) <= each.began
                can_wait = each.is_new and not is_awaited and task not in self._plain.unserved
                (each.later if can_wait else each.unsent).append(job)

    def _follow_declarations(self, now: int) -> None:
        before, self._passes, begun = self._passes, {}, {}
        for task, entry in self._declarations.tasks.items():
            if task in before and before[task].entry.declaration == entry.declaration:
                self._passes[task] = before[task]
            else:
                self._passes[task] = begun[task] = self._begin(task, entry, now, has_changed=task in before)
        for task in before.keys() - self._passes.keys():
            self._plain.remove(task)
        self._active = {task: each for task, each in self._active.items() if task in self._passes} | begun
        jobs = [job for job in self._backlog.jobs.values() if job.message.task in begun] if begun else []
        for job in sorted(jobs, key=attrgetter("place")):
            job.is_checked, each = False, begun[job.message.task or ""]
            each.unsent.append(job)
            if job.is_member and each.entry.is_ordered and not each.entry.fits(job.keys):
                each.unplaced.append(job)

    def _begin(self, task: str, entry: TaskEntry, now: int, *, has_changed: bool) -> _Pass:
        last = self._recorded.get(task) or self._lineup.control.reconciled.get(task)
        is_new = has_changed or entry.declaration != (last.declaration if last else PLAIN)
        self._plain.remove(task)
        # Without the control stream, every owner would take each order for a new one.
        if self._has_ledger and _is_gated(entry) and not (last and last.is_gated):
            self._lineup.step.newly_gated.append(task)
            if entry.debounce or (entry.is_ordered and not self._declarations.has_old_order(entry.limit_name)):
                self._plain.add(task, entry.queue, now)
        # Without an earlier declaration, the keys show every change but one of tags or private arguments.
        may_differ = has_changed or last is not None or bool(entry.selection.tags) or entry.is_private
        return _Pass(entry, is_new, checks_all=is_new and may_differ, began=now)

    def _send(self, task: str, each: _Pass) -> None:
        peers = [peer for peer in self._registry.available() if peer.may_reconcile(task)]
        if each.sent and each.peer in peers and self._lineup.ticks < each.sent_at + RESEND_AFTER:
            return
        each.unsent.extendleft(reversed(each.sent.values()))
        each.sent.clear()
        if not each.unsent:
            return
        busy = {other.peer for other in self._active.values() if other.sent}
        peer, size_bytes = next((peer for peer in reversed(peers) if peer not in busy), None), 0
        while peer is not None and each.unsent and len(each.sent) < BATCH_JOBS and size_bytes < BATCH_BYTES:
            job = each.unsent.popleft()
            if job.is_checked or not self._lineup.is_waiting(job):
                continue
            if each.checks_all or not each.entry.fits(job.keys):
                each.sent[job.token], each.peer, each.sent_at = job, peer, self._lineup.ticks
                peer.code.batch[job.token], peer.needs_order = self._backlog.load(job), True
                size_bytes += job.size_bytes

    def _store(self, revised: Revised, now: int) -> None:
        each = self._active.get(revised.task)
        if each is None or each.peer is None or each.peer.inbox != revised.inbox:
            return
        for token, revision in revised.jobs.items():
            job = each.sent.pop(token, None)
            if job is not None and job.token == token and self._lineup.is_waiting(job):  # a merge changes the token
                job.is_checked = True
                if revision is not None:
                    self._rewriter.revise(job, revision, now)

    def _complete(self, task: str, each: _Pass) -> None:
        each.is_new = each.checks_all = False
        each.unsent, each.later = deque(each.later), []
        self._recorded[task] = Reconciled(task, each.entry.declaration or PLAIN, _is_gated(each.entry))
        self._lineup.step.to_control.append(self._recorded[task])

    def _summarize(self) -> None:
        self.unreconciled = [
            Unreconciled(task=task, held_limit=each.held_limit)
            for task, each in self._active.items()
            if each.unsent or each.sent or task not in self._plain.unserved
        ]
        limits = {each.held_limit for each in self.unreconciled if each.held_limit}
        passes = self._passes.items() if limits else ()
        self.held = frozenset(task for task, each in passes if each.entry.limit_name in limits)
        self.held |= {each.task for each in self.unreconciled if self._passes[each.task].holds_debounced}
        for peer in self._registry.peers.values():
            has_pass = any(peer.may_reconcile(each.task) for each in self.unreconciled)
            peer.needs_order |= has_pass != peer.code.has_pass
            peer.code.has_pass = has_pass

    def _waiting(self, jobs: Iterable[GatedJob]) -> list[GatedJob]:
        waiting = (job for job in jobs if job.message.task and self._lineup.is_waiting(job))
        return sorted(waiting, key=attrgetter("place"))


def _is_gated(entry: TaskEntry) -> bool:
    return bool(entry.limit_name or entry.selection.unique or entry.selection.fair)
