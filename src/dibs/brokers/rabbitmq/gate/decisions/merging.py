"""Admits new jobs in the order of their arrival, or merges them into a job with the same unique key."""

from collections import OrderedDict, deque
from typing import Any

from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.decisions.cancelling import GateCanceller
from dibs.brokers.rabbitmq.gate.decisions.covering import Covers
from dibs.brokers.rabbitmq.gate.decisions.debouncing import Debouncer
from dibs.brokers.rabbitmq.gate.decisions.lifecycle import JobLifecycle, remember
from dibs.brokers.rabbitmq.gate.leader.backlog import BacklogJob
from dibs.brokers.rabbitmq.gate.leader.dispatch import STEP_BYTES
from dibs.brokers.rabbitmq.gate.protocol import CancelNotice
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.entries import Dropped, Enqueued, Merged, Noted
from dibs.model.checkpoints import UNSAVED
from dibs.model.headers import CHECKPOINT
from dibs.model.merging import bring_forward, is_debounced, is_debounced_late, must_continue, restart, restarts
from dibs.model.message import Message

#: How many merged ids are remembered.
_MAX_ALIASES = 10_000
#: The most arrivals in one step.
_STEP_ARRIVALS = 5000


class Merger:
    """The jobs that were read and not yet admitted. `dibs.model.merging` has the rules of a merge."""

    def __init__(
        self, lifecycle: JobLifecycle, debouncer: Debouncer, canceller: GateCanceller, covers: Covers
    ) -> None:
        self._lifecycle = lifecycle
        self._backlog, self._waitlist, self._registry = lifecycle.backlog, lifecycle.waitlist, lifecycle.registry
        self._ordering, self._step = lifecycle.ordering, lifecycle.step
        self._debouncer = debouncer
        self._canceller = canceller
        self._covers = covers
        #: The caller appends to it. A cancel notice waits here too, because it covers only the jobs before it.
        self.arrivals: deque[BacklogJob | CancelNotice] = deque()
        #: The job of each recently merged call, by id. The ledger has the older ones.
        self._aliases: OrderedDict[str, str] = OrderedDict()
        #: The headers of the targets of this step's merges, by token. A large job is loaded only once.
        self._kept: dict[str, dict[str, Any]] = {}
        #: The targets that have started over in this step.
        self._restarted: set[str] = set()

    def sort_arrivals(self) -> None:
        """Restore the order in which the arrivals were enqueued, which a former leader's renewals have changed."""
        self.arrivals = deque(sorted(self.arrivals, key=lambda each: each.place))

    def admit(self, now: int) -> None:
        """Merge each new call into a job of its key, or let it wait."""
        merges: dict[str, list[str]] = {}
        size = 0
        for _ in range(min(len(self.arrivals), _STEP_ARRIVALS)):
            job = self.arrivals.popleft()
            if isinstance(job, CancelNotice):
                self._on_cancel_notice(job, now)
                continue
            if self._backlog.jobs.get(job.token) is not job:
                continue  # it has ended meanwhile
            if job.keys.debounce and job.is_call and not job.called:
                self._debouncer.date_call(job)
            if (target := self._find_target(job, now)) is None:
                if self._skip_if_covered(job, now):
                    continue
                job.is_admitted = True
                self._aliases.pop(job.message.id, None)
                self._ordering.keep(job)
                self._lifecycle.let_wait(job.token)
            elif self._merge(job, target, now):
                size += target.size_bytes if job.keys.debounce or target.token not in merges else 0
                merges.setdefault(target.token, []).append(job.token)
                if size >= STEP_BYTES:
                    break
        self._kept.clear()
        self._restarted.clear()
        for token, calls in merges.items():
            if (target := self._backlog.jobs.get(token)) is not None:
                self._lifecycle.replace(target, calls)

    def _on_cancel_notice(self, notice: CancelNotice, now: int) -> None:
        for job_id in notice.ids:
            self._canceller.on_notice(self._aliases.get(job_id, job_id), now)
        self._covers.on_cancel({self._aliases.get(job_id, job_id) for job_id in notice.ids})

    def _find_target(self, call: BacklogJob, now: int) -> BacklogJob | None:
        if not (call.is_call and call.keys.unique) or call.keys.is_member or call.token in self._registry.holders:
            return None
        while (entry := self._waitlist.find_waiting(call.keys.unique, now)) is not None:
            waiting = self._backlog.jobs[entry.token]
            if waiting.message.id == call.keys.follows:  # its worker was lost, or released it
                return None
            if not self._canceller.was_cancelled(waiting, before=call):
                return waiting
            self._canceller.cancel(waiting, now)
        if call.keys.skips and (token := self._registry.find_running(call.keys.unique)) is not None:
            running = self._backlog.jobs.get(token)
            if running is not None and not self._canceller.was_cancelled(running, before=call):
                return running
        return None

    def _skip_if_covered(self, call: BacklogJob, now: int) -> bool:
        """Drop a call that skips while a pending job holds its key. Return whether it was dropped."""
        if not (call.is_call and call.keys.skips) or call.keys.is_member or call.token in self._registry.holders:
            return False
        pending = self._covers.find(call.keys.unique)
        if pending is None or self._canceller.was_requested(pending, before=call):
            return False
        self._end_call(call, self._backlog.load(call), pending, None, now, is_waiting=False)
        return True

    def _merge(self, call: BacklogJob, target: BacklogJob, now: int) -> bool:
        """End a call, and bring its target forward. Return False if the target is running, and so is unchanged."""
        message, is_waiting = self._backlog.load(call), target.token not in self._registry.holders
        content = None
        if is_waiting:
            self._restart(target, message, now)
            if not is_debounced(message):
                target.message = bring_forward(target.message, message)
            elif call.called > target.called:
                self._backlog.rewrite(target, bring_forward(self._backlog.load(target), message))
                target.called, target.turn, content = call.called, 0, entries.enqueued(message)
            for queue in call.keys.waits_in(message.queue):
                target.keys = target.keys.with_queue(target.message.queue, queue)
            self._lifecycle.let_wait(target.token)
        if message.id == target.message.id:  # the ledger ignores outcomes from before the newest enqueue of an id
            target.message = replace(target.message, enqueued=message.enqueued)
        self._end_call(call, message, target.message, content, now, is_waiting=is_waiting)
        return is_waiting

    def _restart(self, target: BacklogJob, call: Message, now: int) -> None:
        """Reset the progress, once per step. `bring_forward` cannot: `BacklogJob.message` has no headers."""
        if (kept := self._kept.get(target.token)) is None:
            kept = self._kept[target.token] = self._backlog.load(target).headers
        if target.token not in self._restarted and restarts(replace(target.message, headers=kept), call):
            self._restarted.add(target.token)
            self._backlog.rewrite(target, restart(self._backlog.load(target)))
            if CHECKPOINT in kept:
                self._step.records.append((Noted(target.message.id, now, None, None, UNSAVED), None))

    def _end_call(
        self,
        call: BacklogJob,
        message: Message,
        job: Message,
        content: Enqueued | None,
        now: int,
        *,
        is_waiting: bool,
    ) -> None:
        """Record that a call with this whole message was merged into `job`."""
        called = max(call.place // 1_000_000, message.enqueued or 0)
        merged = Merged(message.id, job.id, max(now, called), job.due, job.priority, job.expires, content)
        self._step.records.append((merged, message.properties.get("reply_to")))
        if message.id != job.id or not is_waiting:
            self._step.records.append((Dropped([message.id], message.queue, called), None))
            remember(self._aliases, message.id, job.id, _MAX_ALIASES)
        self._lifecycle.end(call.token)

    def merge_duplicate(self, job: BacklogJob, now: int) -> None:
        """Merge a waiting job that has got a new unique key with another one of that key.

        A retry or a half-done job that must continue always stays. Otherwise the older one does.
        """
        if not self._may_merge(job) or (other := self._find_duplicate(job, now)) is None:
            return
        target, call = sorted((job, other), key=lambda each: (not self._must_stay(each), each.place))
        if not self._must_stay(call) and not target.wait_entry.is_expired(now):
            self._merge(call, target, now)
            self._kept.clear()
            self._restarted.clear()
            self._lifecycle.replace(target, [call.token])

    def _must_stay(self, job: BacklogJob) -> bool:
        return job.is_retry or (job.keys.skips and must_continue(self._backlog.load(job)))

    def _may_merge(self, job: BacklogJob) -> bool:
        is_apart = job.is_member or job.keys.is_member or is_debounced_late(job.keys)
        return not is_apart and self._lifecycle.is_waiting(job)

    def _find_duplicate(self, job: BacklogJob, now: int) -> BacklogJob | None:
        if job.keys.debounce:  # the waitlist would search all its late jobs
            alike = (
                each for each in self._backlog.find_sharing(job.keys.unique) if not each.wait_entry.is_expired(now)
            )
            return next((each for each in alike if each is not job and self._may_merge(each)), None)
        self._waitlist.remove(job.token)
        entry = self._waitlist.find_waiting(job.keys.unique, now)
        self._lifecycle.let_wait(job.token)
        return None if entry is None else self._backlog.jobs[entry.token]

    def merge_again(self, token: str) -> None:
        """Retry the merge of a call that arrived while this job was in transit to a worker that declined it."""
        job = self._backlog.jobs.get(token)
        if job is not None and (entry := self._waitlist.find_waiting(job.keys.unique, 0)) is not None:
            call = self._backlog.jobs[entry.token]
            if call.is_call and call.place > job.place:
                call.is_admitted = False
                self._waitlist.remove(call.token)
                self._waitlist.orders.leave(call.token)
                self.arrivals.appendleft(call)
