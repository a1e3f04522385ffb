"""The supervisor's use of the broker: receives jobs, stores outcomes, and backs off while the broker fails."""

import logging
import selectors
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future

from msgspec.structs import replace

from dibs.brokers import connect
from dibs.brokers.batches import Ended, join
from dibs.brokers.contract import Broker, Consumer, DrainCheck
from dibs.brokers.faults import STORAGE, Faults, Rejected
from dibs.client.gating import Gating
from dibs.errors import BrokerError, ReceiptLost, StoreGone
from dibs.execution.unknown_tasks import unknown_since
from dibs.ledger.job_info import Note
from dibs.ledger.snapshot import WorkerInfo
from dibs.model.deaths import with_follow_ups
from dibs.model.message import Delivery, now_ms
from dibs.model.privacy import PrivateTasks
from dibs.model.start_marks import MarkAnswer
from dibs.model.url import Address
from dibs.outcome import Dead, Done, Outcome, Released, RetryIn, Run
from dibs.schedules.registrations import Registration
from dibs.system.polling import is_readable
from dibs.worker.frames import Ready, Revised, TasksLoaded
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.backoff import RetryPause
from dibs.worker.supervisor.consuming import consume
from dibs.worker.supervisor.crashes import OF_ANY_CAUSE, OF_DEATHS
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.features.extended_limits import LimitGuard
from dibs.worker.supervisor.features.reconciling import Reconciling
from dibs.worker.supervisor.features.rerouting import Rerouter
from dibs.worker.supervisor.features.scheduling import Scheduling
from dibs.worker.supervisor.monitoring.outcome_sender import OutcomeSender
from dibs.worker.supervisor.monitoring.worker_log import ids, report
from dibs.worker.supervisor.silent_workers import SilentWorkers
lazy from dibs.metrics.tally import OutcomeCounters
lazy from dibs.worker.supervisor.features.dead_pruner import DeadPruner

log = logging.getLogger("dibs.worker")

#: Seconds between two warnings about progress or status that could not be stored.
_WARNING_INTERVAL = 60.0
#: Seconds between checks of the remaining grace period.
_TIMEOUT_INTERVAL = 0.25
#: Seconds between checks whether an error has lasted or ended.
_FAULT_INTERVAL = 1.0
#: Seconds between checks for lost jobs during a backoff, in which the consumer cannot wake the supervisor.
_LOST_INTERVAL = 0.1
#: Seconds between two writes of journals. It is below the interval of an executor, so a single one never waits.
_ENTRIES_INTERVAL = 0.04


class BrokerClient:
    """The only caller of a worker's consumer."""

    def __init__(self, selector: selectors.BaseSelector) -> None:
        self._selector = selector
        self._broker: Broker | None = None
        self._consumer: Consumer | None = None
        self._drain_check: DrainCheck | None = None
        self._silent_workers: SilentWorkers | None = None
        self._is_burst = False
        #: Whether the consumer is registered with the selector.
        self._is_listening = False
        #: The outcomes that wait to be stored, in lists and groups.
        self._outcomes: list[Sequence[Ended]] = []
        self._interrupted: list[tuple[Delivery, Note]] = []
        #: The entries of journals that wait, and when to store them. They precede any checkpoint or outcome.
        self._entries: list[tuple[Delivery, Note]] = []
        self._entries_due = 0.0
        #: The number of outcomes of each kind. A snooze and a requeue without a run do not count.
        self.ended: Counter[type[Outcome]] = Counter()
        #: Set by each outcome, unless the worker lacks the job's task or a parameter. `IdleExit` clears it.
        self.has_ended_job = False
        #: A job has ended since the last `receive`, so the consumer does not know of its slot.
        self._has_new_room = False
        #: Counts the stored outcomes if metrics are served.
        self.tally: OutcomeCounters | None = None
        self._warning_due = 0.0
        self._rerouter = Rerouter()
        #: The consumer's errors, after `connect`.
        self.faults = Faults()
        #: The backoff after a broker error. While it lasts, nothing is received, and outcomes are kept.
        self.pause = RetryPause()
        #: The consumed queues, known after `connect`.
        self.queues: tuple[str, ...] = ()
        #: The names of the app's tasks.
        self.tasks: tuple[str, ...] = ()
        self.private_tasks = PrivateTasks()
        #: An error that retrying cannot fix.
        self.failure: StoreGone | None = None
        #: The numbers of redeliveries that indicate a crash on this broker.
        self.returns = OF_DEATHS
        self.has_atomic_settle = True
        self.scheduling = Scheduling()
        #: Set from `connect` until the worker begins to stop.
        self.reconciling: Reconciling | None = None
        self._limit_guard = LimitGuard(Gating())
        self.outcome_log = OutcomeSender()
        #: Only for an app with `keep_dead`.
        self._pruner: DeadPruner | None = None

    def connect(self, address: Address, ready: Ready, options: WorkerOptions) -> None:
        """Connect to the app's broker. Raises the same errors as `consume`."""
        self._broker, self._consumer, self.queues = consume(address, ready, options)
        self._consumer.use_groups()
        self.tasks = tuple(ready.tasks)
        self.private_tasks = PrivateTasks(ready.private_tasks)
        self.faults = self._consumer.faults
        self.faults.on_dead = ready.on_dead
        self.outcome_log.is_wanted = ready.logs_outcomes
        self._is_burst = options.is_burst
        if options.is_burst or options.max_idle is not None:
            self._drain_check = DrainCheck(self._broker, self.queues, ignores_blocked=not options.is_burst)
            self._silent_workers = SilentWorkers(self._broker, self.queues)
        self._consumer.run_in_background()
        self.has_atomic_settle = self._broker.capabilities.has_atomic_settle
        if not self._broker.capabilities.counts_deaths:
            self.returns = OF_ANY_CAUSE
        self._listen(self._consumer)
        registration = Registration(
            started=now_ms(),
            queues=self.queues,
            declared=ready.schedules,
            catalog=ready.catalog,
            is_burst=options.is_burst,
        )
        self.scheduling.start(self._consumer.schedule(registration), is_burst=options.is_burst)
        self.reconciling = Reconciling(self._consumer.reconcile(registration), registration, ready)
        self._limit_guard = LimitGuard(ready.gating)
        if ready.keep_dead is not None:
            own = connect(address, namespace=ready.namespace, may_declare=ready.may_declare, may_create=False)
            self._pruner = DeadPruner(own, self.queues, ready.keep_dead, is_burst=options.is_burst)

    def set_slots(self, count: int) -> None:
        """See `Consumer.set_slots`."""
        if self._consumer is not None:
            self._consumer.set_slots(count)

    def on_frame(self, frame: Revised | TasksLoaded) -> None:
        """Accept an executor's revised jobs, or the tasks that it has loaded after its start."""
        if isinstance(frame, TasksLoaded):
            self._limit_guard.add(frame.limits)
            for name, task in frame.tasks.items():
                self.private_tasks.declare(name, is_private=task.is_private)
        if self.reconciling is not None:
            self.reconciling.on_frame(frame)

    def withdraw(self) -> None:
        """Leave the schedules, the waiting jobs and the dead letters to other workers."""
        if self._pruner is not None:
            self._pruner.stop()
        reconciling, self.reconciling = self.reconciling, None
        if reconciling is not None:
            reconciling.close()
        self.scheduling.stop()

    @property
    def is_connected(self) -> bool:
        """Whether `connect` has succeeded."""
        return self._consumer is not None

    @property
    def is_consuming(self) -> bool:
        """Whether it can receive: it is connected, and is not backing off after a broker error."""
        return self._consumer is not None and self._consumer.is_connected and not self.pause.is_on

    @property
    def location(self) -> str:
        """The broker's location, for display."""
        return self._broker.location if self._broker is not None else ""

    @property
    def descriptors(self) -> list[int]:
        """The descriptors that each executor must keep open."""
        return list(self._consumer.keep_open()) if self._consumer is not None else []

    @property
    def has_outcomes(self) -> bool:
        """Whether outcomes wait to be stored."""
        return bool(self._outcomes)

    @property
    def errors(self) -> dict[str, str]:
        """The error that has lasted, if any, for `WorkerInfo.errors`."""
        fault = self.faults.lasting()
        return {} if fault is None else {STORAGE: f"This worker's broker keeps failing. {fault.cause}"}

    def check_storage(self) -> None:
        """Raise if the broker cannot store new jobs. Any thread may call this."""
        if self._broker is not None:
            self._broker.check_storage()

    def timeout(self) -> float | None:
        """Return the seconds until `receive` must be called even without an event, or None."""
        if self._consumer is None or self.pause.is_on:
            return self.pause.left and min(self.pause.left, _LOST_INTERVAL)
        if self._has_new_room:
            return 0.0
        due = self.scheduling.due
        if self.reconciling is not None and self.reconciling.due < due:
            due = self.reconciling.due
        if self._rerouter.pause_end:
            due = min(due, self._rerouter.pause_end)
        if self._entries:
            due = min(due, self._entries_due)
        timeout, until_poll = self._consumer.timeout(), due - time.monotonic()
        if self.faults.has_any:
            until_poll = min(until_poll, _FAULT_INTERVAL)
        return until_poll if timeout is None or until_poll < timeout else timeout

    def end_done(self, ended: Sequence[Ended]) -> None:
        """Keep the outcomes of jobs that are all done, like `end`."""
        self._outcomes.append(ended)
        self.ended[Done] += len(ended)
        self.has_ended_job = True

    def end(self, delivery: Delivery, outcome: Outcome) -> None:
        """Log an outcome and keep it for `record`. A dead letter gets its `on_dead` jobs."""
        if type(outcome) is Done or unknown_since(delivery.message, outcome) is None:
            self.has_ended_job = True
        elif self.reconciling is not None:
            outcome = self.reconciling.judge_unknown(delivery.message, outcome, self._rerouter)
        if type(outcome) is Dead:
            outcome = with_follow_ups(outcome, self.private_tasks.mark(delivery.message), self.faults.on_dead)
        if self.private_tasks.names:
            outcome = self.private_tasks.to_store(delivery.message, outcome)
        self._outcomes.append([(delivery, outcome)])
        if isinstance(outcome, Done):
            self.ended[Done] += 1
            return
        self._has_new_room |= not isinstance(outcome, Released)  # that job would come straight back
        self._log(delivery, outcome)
        if not isinstance(outcome, RetryIn) or (outcome.run is not None and not outcome.is_snooze):
            self.ended[type(outcome)] += 1

    def _log(self, delivery: Delivery, outcome: Outcome) -> None:
        message = self.private_tasks.mark(delivery.message)
        report(replace(delivery, message=message), outcome)
        self.outcome_log.add(message, outcome)

    def interrupt(self, delivery: Delivery, run: Run) -> None:
        """Record an interrupted run without an outcome, for the job's history."""
        self._interrupted.append((delivery, Note(interrupted=run)))

    def append(self, delivery: Delivery, note: Note, *, is_awaited: bool = False) -> None:
        """Keep the next entries of a job's journal for `record`. If a step waits for them, they are due at once."""
        self._entries.append((delivery, note))
        if is_awaited:
            self._entries_due = 0.0

    def release(self, deliveries: Iterable[Delivery]) -> None:
        """Requeue deliveries at the next `record`. This costs no attempt."""
        if released := [(delivery, Released()) for delivery in deliveries]:
            self._outcomes.append(released)

    def record(self) -> None:
        """Store the outcomes. If the broker fails, keep them and receive nothing until the retry."""
        is_due = self._outcomes or self._interrupted or (self._entries and time.monotonic() >= self._entries_due)
        if is_due and self._consumer is not None and not self.pause.is_on:
            self._settle(self._consumer)
        if self.faults.buried:
            self._report_buried()

    def _settle(self, consumer: Consumer) -> None:
        outcomes, self._outcomes = join(*self._outcomes), []
        if self._drain_check is not None:
            self._drain_check.reset()
        try:
            if self._entries:
                self._store_entries(consumer)
            if self._interrupted:
                self._store_interrupted(consumer)
            if self._rerouter.pause_end:
                consumer.receive(0)  # withdraws this worker's room before the job is ready again
            if outcomes:
                consumer.settle(outcomes)
        except ReceiptLost as error:
            self.faults.succeed("settle")
            log.warning("jobs ended after the broker took them back; outcomes dropped jobs=%s", ids(error.deliveries))
            if self.tally is not None:
                lost = [delivery.receipt for delivery in error.deliveries]
                self.tally.count(ended for ended in outcomes if ended[0].receipt not in lost)
        except BrokerError as error:
            self._outcomes = [outcomes] if outcomes else []
            self._begin_pause("settle", error)
        else:
            if self.pause.seconds or self.faults.has_any:
                self.pause.reset()
                self.faults.succeed("settle")
            if self.tally is not None:
                self.tally.count(outcomes)

    def _store_entries(self, consumer: Consumer) -> None:
        if self._entries:
            self._entries_due = time.monotonic() + _ENTRIES_INTERVAL
            consumer.note(self._entries)
            self._entries = []

    def _store_interrupted(self, consumer: Consumer) -> None:
        try:
            consumer.note(self._interrupted)
        except Rejected as error:
            self._warn("interrupted runs could not be stored: %s", error)
        self._interrupted = []

    def _report_buried(self) -> None:
        """Log and count the deaths with which the consumer has replaced outcomes."""
        while self.faults.buried:
            delivery, dead = self.faults.buried.popleft()
            self._log(delivery, dead)
            self.ended[Dead] += 1
            if self.tally is not None:
                self.tally.count([(delivery, dead)])

    def receive(self, limit: int, executors: Sequence[ExecutorHandle] = ()) -> Sequence[Delivery]:
        """Store the outcomes, and return at most `limit` deliveries. An executor may get waiting jobs to revise."""
        self._has_new_room = False
        deliveries = self._exchange(limit) if self._outcomes else None
        if deliveries is None:
            self.record()
        if self._consumer is None or self.pause.is_on:
            return []
        if not self._is_listening:
            self._listen(self._consumer)
        if self._rerouter.pause_end and self._rerouter.is_paused(time.monotonic()):
            limit = 0
        try:
            if time.monotonic() >= self.scheduling.due:
                self.scheduling.poll()
            if self.reconciling is not None:
                self.reconciling.poll(executors)
                self._limit_guard.poll(self._consumer)
            if deliveries is None:
                deliveries = self._consumer.receive(limit)
        except BrokerError as error:
            self._begin_pause("receive", error)
            deliveries = deliveries or []  # those of an exchange are claimed, so they must run
        else:
            if self.faults.has_any:
                self.faults.succeed("receive")
        if self.reconciling is not None:
            self.reconciling.follow_standing(executors)
        return deliveries

    def _exchange(self, limit: int) -> Sequence[Delivery] | None:
        """Store the outcomes and receive in one step. Return None if neither was done."""
        if self._consumer is None or self.pause.is_on or self._interrupted or self._rerouter.pause_end:
            return None
        outcomes = join(*self._outcomes)
        try:
            if self._entries:
                self._store_entries(self._consumer)
            deliveries = self._consumer.exchange(outcomes, limit)
        except BrokerError as error:
            self._begin_pause("receive", error)
            return None
        if deliveries is not None:
            if self.pause.seconds or self.faults.has_any:
                self.pause.reset()
                self.faults.succeed("settle")
            if self._drain_check is not None:
                self._drain_check.reset()
            if self.tally is not None:
                self.tally.count(outcomes)
            self._outcomes = []
        return deliveries

    def mark_start(self, delivery: Delivery) -> Future[MarkAnswer]:
        """See `Consumer.mark_start`. Only the future raises."""
        assert self._consumer is not None  # it has delivered the job
        try:
            return self._consumer.mark_start(delivery)
        except BrokerError as error:
            failed: Future[MarkAnswer] = Future()
            failed.set_exception(error)
            return failed

    def lost(self) -> frozenset[object]:
        """Return the receipts of the held deliveries that the broker may have taken back."""
        if self._consumer is None or not (lost := self._consumer.lost()):
            return frozenset()
        return frozenset(delivery.receipt for delivery in lost)

    def cancelled(self) -> frozenset[object]:
        """Return the receipts of the held deliveries that must be cancelled."""
        if self._consumer is None or not (asked := self._consumer.cancelled()):
            return frozenset()
        return frozenset(delivery.receipt for delivery in asked)

    def take_stack_requests(self) -> Sequence[str]:
        """Return the ids of the jobs whose stacks were requested since the last call."""
        return () if self._consumer is None else self._consumer.take_stack_requests()

    def note(self, notes: Sequence[tuple[Delivery, Note]]) -> bool:
        """Store the progress, logs and checkpoints of running jobs, and return whether the broker took them."""
        if self._consumer is None or self.pause.is_on:
            return False
        try:
            self._store_entries(self._consumer)
            self._consumer.note(notes)
        except BrokerError as error:
            self._warn("progress and logs of running jobs could not be stored: %s", error)
            return False
        return True

    def save(self, delivery: Delivery) -> Future[None] | None:
        """See `Consumer.save`. Return None if the broker is not available. `note` then stores them later."""
        if self._consumer is None or not self.is_consuming:
            return None
        try:
            self._store_entries(self._consumer)
            return self._consumer.save(delivery)
        except BrokerError as error:
            self._warn("checkpoints of running jobs could not be stored: %s", error)
            return None

    def show(self, snapshot: WorkerInfo) -> None:
        """Publish this worker's status, if the broker is available or the status says why it is not."""
        if self._consumer is None or (self.pause.is_on and not snapshot.errors):
            return
        try:
            self._consumer.show(snapshot)
        except BrokerError as error:
            self._warn("worker status could not be published: %s", error)

    def _warn(self, text: str, error: BrokerError) -> None:
        now = time.monotonic()
        if now >= self._warning_due:
            self._warning_due = now + _WARNING_INTERVAL
            log.warning(text, error)

    def is_drained(self) -> bool:
        """Return whether the broker counts no ready job in this worker's queues, and none awaits its recovery."""
        if self._drain_check is None or self._outcomes or self.faults.has_rejection:
            return False
        is_pruning = self._pruner is not None and self._pruner.is_running
        has_chores = self._is_burst and (is_pruning or self.scheduling.is_running)  # only a burst's chores end
        if has_chores or (self.reconciling is not None and not self.reconciling.is_caught_up):
            self._drain_check.reset()
            return False
        try:
            if self._consumer is not None and not self._consumer.flush():
                return False
            # In this order, the count includes a job that is recovered meanwhile.
            if (
                self._silent_workers is not None and self._silent_workers.must_wait()
            ) or not self._drain_check.poll():
                return False
        except BrokerError as error:
            self._begin_pause("receive", error)
            return False
        # A job that was delivered during the count is not counted as ready, but can still be received.
        return self._consumer is None or not is_readable(self._consumer, 0.0)

    @property
    def left_waiting(self) -> int:
        """How many jobs `is_drained` has last counted that are delayed, paused, or wait for a limit or a key."""
        return 0 if self._drain_check is None else self._drain_check.waiting

    def discard_count(self) -> None:
        """Let `is_drained` ignore an answer that it has asked for earlier."""
        if self._drain_check is not None:
            self._drain_check.reset()

    def close(self, timeout: Callable[[], float]) -> None:
        """Store the remaining outcomes, retrying while `timeout` returns seconds, and close the consumer."""
        if self._consumer is None:
            return
        self.withdraw()
        self.pause.reset()
        self.record()
        while self._outcomes and self.failure is None and (left := timeout()) > 0:
            time.sleep(min(left, self.pause.left or 0.0, _TIMEOUT_INTERVAL))
            self.record()
        self._consumer.close(timeout)
        self._report_buried()

    def disconnect(self) -> None:
        """Close the broker."""
        if self._pruner is not None:
            self._pruner.close()
        if self._broker is not None:
            self._broker.close()

    def _listen(self, consumer: Consumer) -> None:
        self._is_listening = True
        self._selector.register(consumer, selectors.EVENT_READ, self)

    def _begin_pause(self, step: str, error: BrokerError) -> None:
        self.pause.begin()
        self.faults.fail(step, error)
        if isinstance(error, StoreGone):
            self.failure = error
            return
        if self._consumer is not None and self._is_listening:
            self._is_listening = False
            self._selector.unregister(self._consumer)  # it is not read during the pause, so it may stay readable
        log.error("the broker refuses; trying again in %.1f s: %s", self.pause.seconds, error)
