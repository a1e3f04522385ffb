"""The owner's decisions. The caller feeds it messages and ticks, and carries out each `Step` before the next.

A new owner starts and merges nothing until it has taken over:

1. It reads the reports up to its marker. Requeued ones come first, so it knows every worker of a former owner.
2. It begins a higher term, and waits until each of those workers has reported that term or is gone.
3. It reads the jobs up to its marker. Only their order and merging depend on this, not the limits.

Members of flows come from `FlowState`, which reads its own log after step 2. Limited jobs wait for that, because the
log has the pauses and rates of their keys.

Jobs, members and reports come through three queues, which overtake each other. So an ordered job starts only after
markers have shown that its predecessors are read, and a key stays closed until they have shown that of its retry.
A debounced key stays closed in the same way after each run, so that a retry gets the newest arguments of its key.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.answers import Answers
from dibs.brokers.rabbitmq.gate.backlog import GatedJob, GatedJobs
from dibs.brokers.rabbitmq.gate.dispatch import STEP_BYTES, Dispatcher
from dibs.brokers.rabbitmq.gate.flow_releases import is_member_token
from dibs.brokers.rabbitmq.gate.flow_state import FlowState
from dibs.brokers.rabbitmq.gate.protocol import Answer, CancelNotice, Gone, Marker, Order, Question, Report, Signal
from dibs.brokers.rabbitmq.gate.worker_registry import Peer, WorkerRegistry
from dibs.brokers.rabbitmq.ledger import entries
from dibs.brokers.rabbitmq.ledger.control import ControlState
from dibs.brokers.rabbitmq.ledger.entries import Dropped, Entry, Merged
from dibs.brokers.rabbitmq.queues.stamp import Stamp, new_token
from dibs.brokers.waitlist import Limits, Waitlist
from dibs.errors import BrokerUnavailable
from dibs.model.keys import Keys
from dibs.model.merging import DroppedHeader, bring_forward, find_dropped, is_debounced, refresh, shares_content
from dibs.model.message import Message
from dibs.outcome import Cancelled

#: Ticks after which a job is republished, to avoid the consumer timeout and to limit the growth of the queue's log.
RENEW_AFTER = 600
#: Redeliveries after which a job is republished, because a policy may set a delivery limit.
_MAX_REDELIVERIES = 5
#: Ticks without a report until the owner sends itself a marker, and resigns: a partition may have replaced it.
_PROBE_AFTER, RESIGN_AFTER = 5, 30
#: Ticks for which a replaced report stays unacknowledged, so that the jobs that it ended are acknowledged first.
_LINGER = 2
#: How many ended tokens and merged ids are remembered.
_MAX_ENDED, _MAX_ALIASES = 200_000, 10_000
#: The most tokens in `replaces`, which must fit one frame. After a crash, further calls are merged again.
MAX_REPLACES = 1000
#: The most arrivals and renewals in one step.
_STEP_ARRIVALS, _STEP_RENEWALS = 5000, 200


class Step(msgspec.Struct):
    """The effects of decisions, in the order in which they must take place. A crash between any two loses nothing."""

    #: Ledger entries, each with the `reply_to` of its job. Wait for their confirm.
    records: list[tuple[Entry, object]] = []
    #: Jobs to publish again. Wait for their confirm.
    copies: list[tuple[Message, Stamp]] = []
    #: The receipts to acknowledge.
    acknowledged: list[Any] = []
    to_inboxes: list[tuple[str, Order | Answer]] = []
    to_reports: list[Marker | Gone] = []
    to_jobs: list[Marker] = []
    dropped_headers: list[DroppedHeader] = []
    #: When to take the next step even if nothing arrives, in ms since 1970.
    next_at: int | None = None


_Work = Question | Peer | list[str] | Callable[[], None]


class _Deferred(NamedTuple):
    """A question, a selection, the tokens of orphans or a change of an order, with the markers that it awaits."""

    marker: int
    log_marker: int
    work: _Work
    receipt: object


class LeaderState:
    """One term. A receipt is any value but None by which the caller acknowledges a delivery."""

    def __init__(self, backlog: GatedJobs, control: ControlState, *, worker: str, max_silence: int) -> None:
        """`worker` names this process in the ledger. See `WorkerRegistry` for `max_silence`."""
        self._backlog = backlog
        self._control = control
        self._worker = worker
        self._name = new_token()
        self.flows = FlowState(self._name, backlog.database, control, self, worker=worker)
        self._paces = self.flows.paces
        self._waitlist = Waitlist(self._paces.opens_at)
        self._orders = self._waitlist.orders
        self.registry = WorkerRegistry(self._waitlist, max_silence=max_silence)
        self._dispatcher = Dispatcher(backlog, self.registry, self._waitlist, self._paces)
        self._answers = Answers(backlog, self.registry, self._waitlist, self.flows, control)
        self._step = Step(to_reports=[Marker(self._name)])
        self._ticks = self._silence = 0
        #: Whether the takeover is complete.
        self.is_ready = False
        #: The counts of the last marker that was sent to the queue of jobs, and of the last one that came back.
        self._marker_sent = self._marker_read = 0
        self._deferred: deque[_Deferred] = deque()
        #: The members that a lost worker held. Their ends may be in the unread part of the log.
        self._orphans: set[str] = set()
        #: The ordered jobs whose markers are not requested yet.
        self._entered: list[str] = []
        self._arrivals: deque[GatedJob | CancelNotice] = deque()
        #: The receipts of replaced reports, each with its tick.
        self._spent: deque[tuple[int, object]] = deque()
        self._ended: OrderedDict[str, None] = OrderedDict()
        #: Whether the next step acknowledges copies of jobs that have ended.
        self._drops_copies = False
        #: The job of each recently merged call, by id. The ledger has the older ones.
        self._aliases: OrderedDict[str, str] = OrderedDict()
        #: The debounced calls that were read during the takeover. A former owner may have merged them.
        self._inherited: set[str] = set()
        #: The debounced keys whose waiting jobs may differ in their content, and those that await a marker.
        self._unshared: set[str] = set()
        self._closed: Counter[str] = Counter()
        #: During the takeover: the returns of unread jobs whose workers are gone.
        self._returns: dict[str, int] = {}
        #: The tokens to renew early.
        self._stale: set[str] = set()
        #: The ids to compare with the cancel requests, and the control stream's offset at the last full comparison.
        self._unchecked: set[str] = set()
        self._checked = 0
        #: The headers of the targets of this step's merges, by token. A large job is loaded only once.
        self._kept: dict[str, dict[str, Any]] = {}

    @property
    def reads_jobs(self) -> bool:
        """Whether the roll call is over, so that the caller must consume the queue of jobs."""
        return self._marker_sent > 0

    def on_report(self, signal: Signal | None, receipt: object) -> None:
        """Handle a message from the queue of reports."""
        self._silence = 0
        match signal:
            case Report():
                self._update(signal, receipt)
            case Gone():
                self._remove(signal.inbox)
                self._spent.append((self._ticks, receipt))
            case Question():
                self._defer(signal, receipt)
            case _:
                self._step.acknowledged.append(receipt)
                if signal == Marker(self._name) and not self.registry.term:
                    self.registry.call_roll()

    def on_job(self, message: Message, stamp: Stamp, receipt: object, redeliveries: int = 0) -> None:
        """Handle a job from the queue of jobs."""
        for token in stamp.replaces:
            self._end(token)
        if stamp.token in self._ended:
            self._step.acknowledged.append(receipt)
            self._drops_copies = True
            return
        if (job := self._backlog.jobs.get(stamp.token)) is None:
            job = self._backlog.add(message, stamp)
            self._arrivals.append(job)
            if job.keys.debounce and not self.is_ready:
                self._inherited.add(job.token)
        self._acknowledge(job)  # an older copy
        job.receipt, job.is_spared = receipt, False
        self._backlog.touch(job, self._ticks)
        self._count_returns(job.token, max(message.returns, self._returns.pop(job.token, 0)))
        if redeliveries >= _MAX_REDELIVERIES:
            self._stale.add(job.token)

    def on_notice(self, signal: Signal | None, receipt: object) -> None:
        """Handle any other message from the queue of jobs."""
        self._step.acknowledged.append(receipt)
        if isinstance(signal, CancelNotice):
            self._arrivals.append(signal)
        elif isinstance(signal, Marker) and signal.owner == self._name:
            self._marker_read = max(self._marker_read, signal.count)

    def start_member(self, message: Message, stamp: Stamp) -> None:
        """See `MemberGate.start_member`."""
        if stamp.token not in self._ended:
            job = self._backlog.add(message, stamp)
            job.is_member = job.is_admitted = True
            job.since = self._ticks
            self._keep_order(job)
            self._line_up(job.token)

    def end_member(self, token: str) -> None:
        """See `MemberGate.end_member`."""
        self._end(token)

    def interrupt_member(self, token: str) -> bool:
        """See `MemberGate.interrupt_member`."""
        holders = self.registry.holders.get(token, ())
        for peer in holders:
            peer.cancelled.append(token)
        if (job := self._backlog.jobs.get(token)) is not None:
            job.is_cancelled = True
        return bool(holders) or token in self._ended or token in self._orphans

    def tick(self) -> None:
        """Record that `TICK` seconds have passed."""
        self._ticks += 1
        self._silence += 1
        self.registry.tick()
        self.flows.tick()
        # A purge on the server may have removed a marker.
        if not self.registry.term or self._silence >= _PROBE_AFTER:
            self._step.to_reports.append(Marker(self._name))
        if self._marker_read < self._marker_sent:
            self._step.to_jobs.append(Marker(self._name, self._marker_sent))
        may_acknowledge = self.is_ready and not self._paces.has_unapplied_pauses
        while may_acknowledge and self._spent and self._spent[0][0] + _LINGER <= self._ticks:
            self._step.acknowledged.append(self._spent.popleft()[1])

    def step(self, now: int, *, is_full: bool = False) -> Step:
        """Make all pending decisions. `is_full` means that the caller cannot read more jobs for now.

        Raises:
            BrokerUnavailable: another owner may have been elected. The caller must close its connection.
        """
        self._check_term()
        self._take_over(is_full=is_full)
        self.flows.read()
        log = self.flows.log
        if self.reads_jobs and self._paces.advance(now, is_log_read=log.is_ready, is_log_expected=log.is_expected):
            self._waitlist.reconsider_all()
        if self.is_ready:
            self._admit(now)
            if self._arrivals:
                self._step.next_at = now
            else:
                self._decide(now, is_full=is_full)
        step, self._step, self._drops_copies = self._step, Step(), False
        for peer, order in self.registry.take_orders():
            if peer.is_gone:
                step.to_reports.append(Gone(peer.inbox))
            else:
                order.regained[:] = [token for token in order.regained if token in self._backlog.jobs]
                step.to_inboxes.append((peer.inbox, order))
        return step

    def _check_term(self) -> None:
        if self._silence > RESIGN_AFTER:
            raise BrokerUnavailable("The queue of reports no longer delivers to this owner.")
        if any(0 < self.registry.term < peer.report.seen[0] for peer in self.registry.peers.values()):
            raise BrokerUnavailable("A worker has heard from a later owner.")

    def _take_over(self, *, is_full: bool) -> None:
        if not self.reads_jobs:
            if self.registry.has_all_answers:
                self._send_marker()
            return
        if self._deferred and self._deferred[-1].marker > self._marker_sent:
            self._send_marker()
        if is_full:  # a marker would not come back
            self._marker_read = self._marker_sent
            self._step.to_jobs.clear()
        if self._marker_read and not self.is_ready:
            self.is_ready = True
            self._arrivals = deque(sorted(self._arrivals, key=lambda each: each.place))  # renewals changed the order
            self._spent = deque((self._ticks, receipt) for _, receipt in self._spent)
            self._returns.clear()

    def _send_marker(self) -> None:
        self._marker_sent += 1
        self._step.to_jobs.append(Marker(self._name, self._marker_sent))

    def _defer(self, work: _Work, receipt: object) -> None:
        """Postpone work until all jobs and records that were stored before it have been read."""
        self._deferred.append(_Deferred(self._marker_sent + 1, self.flows.log.request_marker(), work, receipt))

    def _take_deferred(self) -> Iterator[_Deferred]:
        while self._deferred and self._deferred[0].marker <= self._marker_read:
            if not self.flows.has_read(self._deferred[0].log_marker):
                return
            yield self._deferred.popleft()

    def _decide(self, now: int, *, is_full: bool) -> None:
        self._inherited.clear()
        self._waitlist.set_clock(now)
        if self._waitlist.set_limits(
            Limits(self.registry.declared_limits, self._control.limits, self._control.rates)
        ):
            for job in self._backlog.jobs.values():
                self._keep_order(job)
        self._apply_cancels(now)
        self.flows.advance(now)
        questions = self._run_deferred(now, is_full=is_full)
        if self._unshared:
            self._share(now)
        if self._entered:
            self._defer(partial(self._orders.settle, self._entered), None)
            self._entered, self._step.next_at = [], now
        next_at = self._dispatcher.dispatch(now)
        self._step.next_at = self._step.next_at or next_at
        for question in questions:
            answer = self._answers.answer(question, now, is_full=is_full)
            self._step.to_inboxes.append((question.inbox, answer))
        for peer in self.registry.peers.values():
            if peer.report.offer.takes and peer.needs_selection and peer.selection is None:
                peer.needs_selection, self._step.next_at = False, now
                self._defer(peer, None)
        if self._renew():
            self._step.next_at = now

    def _run_deferred(self, now: int, *, is_full: bool) -> list[Question]:
        """Do the work whose markers are back. Return the questions among it."""
        questions = []
        for _, _, work, receipt in self._take_deferred():
            if isinstance(work, list):
                self._orphans.difference_update(work)
                for token in work:
                    self._line_up(token)
                self._apply_cancels(now)
            elif isinstance(work, Peer):
                offer = work.report.offer
                if offer.flows and not self.flows.start_more(offer.queues, now):
                    self._step.next_at = now
                    self._defer(work, None)
                    continue
                self._dispatcher.select(work, now, is_full=is_full, gains_room=self._drops_copies)
            elif isinstance(work, Question):
                questions.append(work)
                self._step.acknowledged.append(receipt)
            elif self.flows.releases.has_more:  # a predecessor may be among those members
                self._step.next_at = now
                self._defer(work, None)
            else:
                work()
        return questions

    # Workers

    def _update(self, report: Report, receipt: object) -> None:
        self._paces.add_pauses(report.pauses)
        for key in report.outdated:
            self._paces.forget_key(key)
            self._waitlist.reconsider(key)
        self._close_orders([key for token, key in report.retried.items() if token not in self._ended])
        if report.ended and (known := self.registry.peers.get(report.inbox)):
            self._close_debounced(known, report.ended)
        for token in report.ended:
            self._end(token)
        peer = self.registry.peers.get(report.inbox) or Peer(report)
        if report.serial < peer.report.serial:
            self._spent.append((self._ticks, receipt))
            return
        if peer.receipt is not None:
            if self.is_ready or peer.report.ended or peer.report.pauses:
                self._spent.append((self._ticks, peer.receipt))
            else:  # a long takeover must not use up the prefetch
                self._step.acknowledged.append(peer.receipt)
        peer.receipt = receipt
        self._paces.take_back(token for token in report.declined if token in peer.holds)
        self._paces.forget_starts(freed := self.registry.update(peer, report))
        for token in freed:
            if token in report.declined:
                self._merge_again(token)
            self._line_up(token)

    def _remove(self, inbox: str) -> None:
        if (peer := self.registry.peers.get(inbox)) is None:
            return
        self._spent.append((self._ticks, peer.receipt))
        for token, hold in peer.report.holds.items():
            self._count_returns(token, hold.returns + 1)  # the same result if the next owner reads the report again
        # It may have stored a retry without reporting it.
        ordered = (hold for token, hold in peer.holds.items() if token in self._orders or not self.is_ready)
        self._close_orders([hold.keys.limit_key for hold in ordered if hold.keys and hold.keys.limit])
        self._close_debounced(peer, peer.holds)
        self._paces.forget_starts(tokens := self.registry.remove(peer))
        if orphans := list(filter(is_member_token, tokens)):
            self._orphans.update(orphans)
            self._defer(orphans, None)
        for token in tokens:
            self._line_up(token)

    def _count_returns(self, token: str, returns: int) -> None:
        if is_member_token(token):
            self.flows.count_returns(token, returns)
        if (job := self._backlog.jobs.get(token)) is None:
            if not self.is_ready:
                self._returns[token] = max(returns, self._returns.get(token, 0))
        elif returns > job.message.returns:
            job.message = replace(job.message, returns=returns)
            if not job.is_member:
                self._stale.add(token)

    # Order

    def _keep_order(self, job: GatedJob) -> None:
        """Put a job into the order of its key, or take it out if its limit is no longer ordered."""
        if job.keys.limit and self._waitlist.terms(job.keys).is_ordered:
            if job.token not in self._orders:
                self._orders.enter(job.token, job.keys.limit_key, job.position or job.place)
                self._entered.append(job.token)
        elif job.token in self._orders:
            self._orders.leave(job.token)
            self._line_up(job.token)

    def _close_orders(self, keys: Sequence[str]) -> None:
        """Start no ordered job of these keys until the retries that are stored by now have been read."""
        for key in keys:
            self._orders.close(key)
            self._defer(partial(self._orders.reopen, key), None)

    # The content of debounced jobs

    def _close_debounced(self, peer: Peer, tokens: Iterable[str]) -> None:
        """Close the debounced keys of these runs until the retries that are stored by now have been read."""
        is_reading = self.reads_jobs and not self.is_ready  # an unread job may be debounced
        if not (self._backlog.sharing or is_reading):
            return
        for token in tokens:
            hold, job = peer.holds.get(token), self._backlog.jobs.get(token)
            key = hold.keys.unique if hold and hold.keys else ""
            if key and (is_reading if job is None else shares_content(job.keys)):
                self._closed[key] += 1
                self._waitlist.hold(Keys(unique=key))
                self._deferred.append(_Deferred(self._marker_sent + 1, 0, partial(self._reopen, key), None))

    def _reopen(self, key: str) -> None:
        self._closed[key] -= 1
        if not self._closed[key]:
            del self._closed[key]
        self._waitlist.free(Keys(unique=key))
        self._unshared.add(key)

    def _date_call(self, call: GatedJob) -> None:
        """Make a debounced call newer than the jobs of its key, whatever the clocks of their producers say."""
        earlier = () if call.token in self._inherited else self._backlog.sharing.get(call.keys.unique, ())
        call.called = max([call.place, *(job.called + 1 for job in earlier)])

    def _share(self, now: int) -> None:
        """Give the waiting jobs of each changed key the newest content among them. See `shares_content`."""
        keys, self._unshared = self._unshared.difference(self._closed), set()
        for key in keys:
            waiting = [job for job in self._backlog.sharing.get(key, ()) if job.token not in self.registry.holders]
            newest = max(waiting, key=lambda job: job.called, default=None)
            for job in waiting:
                if newest is not None and job.called < newest.called:
                    message = refresh(self._backlog.load(job), self._backlog.load(newest))
                    self._backlog.rewrite(job, message)
                    job.called, content = newest.called, entries.enqueued(message)
                    entry = Merged(
                        message.id, message.id, now, message.due, message.priority, message.expires, content
                    )
                    self._step.records.append((entry, None))
                    self._replace(job, [])

    # Arrivals and merges

    def _admit(self, now: int) -> None:
        """Merge each new call into a job of its key, or let it wait."""
        merges: dict[str, list[str]] = {}
        size = 0
        for _ in range(min(len(self._arrivals), _STEP_ARRIVALS)):
            job = self._arrivals.popleft()
            if isinstance(job, CancelNotice):
                self._on_cancel_notice(job, now)
                continue
            if self._backlog.jobs.get(job.token) is not job:
                continue  # it has ended meanwhile
            if job.keys.debounce and job.is_call and not job.called:
                self._date_call(job)
            if (target := self._find_target(job, now)) is None:
                job.is_admitted = True
                self._aliases.pop(job.message.id, None)
                self._keep_order(job)
                self._line_up(job.token)
            elif self._merge(job, target, now):
                size += target.size_bytes if job.keys.debounce or target.token not in merges else 0
                merges.setdefault(target.token, []).append(job.token)
                if size >= STEP_BYTES:
                    break
        self._kept.clear()
        for token, calls in merges.items():
            if (target := self._backlog.jobs.get(token)) is not None:
                self._replace(target, calls)

    def _replace(self, job: GatedJob, calls: list[str]) -> None:
        """Publish a changed job under a new token, so that no run that began before the change can end it."""
        token = job.token
        self._backlog.rename(job, new_token())
        self._end(token)
        self._keep_order(job)
        self._line_up(job.token)
        self._publish(job, [token, *calls][:MAX_REPLACES])

    def _find_target(self, call: GatedJob, now: int) -> GatedJob | None:
        if not (call.is_call and call.keys.unique) or call.token in self.registry.holders:
            return None
        while (ticket := self._waitlist.find_waiting(call.keys.unique, now)) is not None:
            waiting = self._backlog.jobs[ticket.token]
            if waiting.message.id == call.keys.follows:  # its worker was lost, or released it
                return None
            if not self._was_cancelled(waiting, before=call):
                return waiting
            self._cancel(waiting, now)
        if call.keys.skips and (token := self.registry.find_running(call.keys.unique)) is not None:
            running = self._backlog.jobs.get(token)
            if running is not None and not self._was_cancelled(running, before=call):
                return running
        return None

    def _merge(self, call: GatedJob, target: GatedJob, now: int) -> bool:
        """End a call, and bring its target forward. Return False if the target is running, and so is unchanged."""
        message, is_waiting = self._backlog.load(call), target.token not in self.registry.holders
        if target.token not in self._kept:
            self._kept[target.token] = self._backlog.load(target).headers
        self._step.dropped_headers += find_dropped(message, self._kept[target.token])
        content = None
        if is_waiting:
            if not is_debounced(message):
                target.message = bring_forward(target.message, message)
            elif call.called > target.called:
                self._backlog.rewrite(target, bring_forward(self._backlog.load(target), message))
                target.called, target.turn, content = call.called, 0, entries.enqueued(message)
            for queue in call.keys.waits_in(message.queue):
                target.keys = target.keys.with_queue(target.message.queue, queue)
            self._line_up(target.token)
        job, called = target.message, max(call.place // 1_000_000, message.enqueued or 0)
        merged = Merged(message.id, job.id, max(now, called), job.due, job.priority, job.expires, content)
        self._step.records.append((merged, message.properties.get("reply_to")))
        if message.id == job.id:  # the ledger ignores outcomes from before the newest enqueue of an id
            target.message = replace(job, enqueued=message.enqueued)
        if message.id != job.id or not is_waiting:
            self._step.records.append((Dropped([message.id], message.queue, called), None))
            _remember(self._aliases, message.id, job.id, _MAX_ALIASES)
        self._end(call.token)
        return is_waiting

    def _merge_again(self, token: str) -> None:
        """Retry the merge of a call that arrived while this job was in transit to a worker that declined it."""
        job = self._backlog.jobs.get(token)
        if job is not None and (ticket := self._waitlist.find_waiting(job.keys.unique, 0)) is not None:
            call = self._backlog.jobs[ticket.token]
            if call.is_call and call.place > job.place:
                call.is_admitted = False
                self._waitlist.remove(call.token)
                self._orders.leave(call.token)
                self._arrivals.appendleft(call)

    def _line_up(self, token: str) -> None:
        job = self._backlog.jobs.get(token)
        if job is not None and job.keys.debounce and job.is_admitted and shares_content(job.keys):
            self._backlog.add_sharing(job)
            self._unshared.add(job.keys.unique)
        if job is not None and job.is_admitted and token not in self.registry.holders and token not in self._orphans:
            self._waitlist.add(job.ticket)
            if job.is_cancelled or job.message.id in self._control.cancels:
                self._unchecked.add(job.message.id)

    # Cancels

    def _on_cancel_notice(self, notice: CancelNotice, now: int) -> None:
        for job_id in notice.ids:
            for job in self._backlog.find(self._aliases.get(job_id, job_id)):
                if job.is_admitted:  # otherwise it was enqueued after the notice
                    self._cancel(job, now)

    def _apply_cancels(self, now: int) -> None:
        """Apply the control stream, which also covers retries and the cancel requests of older versions."""
        ids, self._unchecked = self._unchecked, set()
        if self._checked != self._control.place:
            self._checked = self._control.place
            ids |= self._backlog.tokens.keys() & self._control.cancels.keys()
        for job_id in ids:
            for job in self._backlog.find(job_id):
                if job.is_cancelled or self._control.means(job.message):
                    self._cancel(job, now)

    def _was_cancelled(self, job: GatedJob, *, before: GatedJob) -> bool:
        at = self._control.cancels.get(job.message.id)
        is_earlier = at is not None and at < before.place // 1_000_000
        return job.is_cancelled or (is_earlier and self._control.means(job.message))

    def _cancel(self, job: GatedJob, now: int) -> None:
        if holders := self.registry.holders.get(job.token):
            job.is_cancelled = True
            for peer in holders:
                peer.cancelled.append(job.token)
            return
        if job.is_member:
            self._waitlist.remove(job.token)
            self.flows.request_cancel(job.message.id)
            return
        message = self._backlog.load(job)
        ended = entries.ended(message, Cancelled(), self._worker, now)
        self._step.records.append((ended, message.properties.get("reply_to")))
        self._end(job.token)

    # Renewals and ends

    def _renew(self) -> bool:
        """Publish some old jobs again under their tokens. Return whether more are left."""
        jobs, size = self._backlog.jobs, 0
        while jobs and (oldest := next(iter(jobs.values()))).since + RENEW_AFTER <= self._ticks:
            self._backlog.touch(oldest, self._ticks)
            if not oldest.is_member and (oldest.is_spared or oldest.token not in self.registry.holders):
                self._stale.add(oldest.token)
            oldest.is_spared = True
        for token in list(islice(self._stale, _STEP_RENEWALS)):
            self._stale.remove(token)
            if (job := jobs.get(token)) is not None:
                self._publish(job, [])
                if (size := size + job.size_bytes) >= STEP_BYTES:
                    break
        return bool(self._stale)

    def _publish(self, job: GatedJob, replaces: list[str]) -> None:
        stamp = Stamp(
            job.token, job.message.queue, job.place, replaces=replaces, position=job.position, called=job.called
        )
        self._step.copies.append((self._backlog.load(job), stamp))
        self._acknowledge(job)
        self._backlog.touch(job, self._ticks)
        if self._backlog.is_crowded and job.token not in self.registry.holders:  # an unread job will take its place
            self._waitlist.remove(job.token)
            self._orders.leave(job.token)
            self._backlog.remove(job)

    def _end(self, token: str) -> None:
        _remember(self._ended, token, None, _MAX_ENDED)
        self._waitlist.remove(token)
        self._orders.leave(token)
        if (job := self._backlog.jobs.get(token)) is not None:
            self._acknowledge(job)
            self._backlog.remove(job)

    def _acknowledge(self, job: GatedJob) -> None:
        if job.receipt is not None:
            self._step.acknowledged.append(job.receipt)
            job.receipt = None


def _remember(memory: OrderedDict[str, Any], key: str, value: str | None, limit: int) -> None:
    memory[key] = value
    if len(memory) > limit:
        memory.popitem(last=False)
