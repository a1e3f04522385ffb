"""The supervisor: one thread that has the broker connection, the slots and the signals.

It never imports or runs user code, so no task can starve its heartbeat, block its outcomes, leak its memory or crash
it. In each turn it waits for events, stores outcomes, receives jobs for the free slots and assigns them. The methods
follow a job's life. The starts and deaths of executors come after them, and then the shutdown.
"""

import gc
import logging
import math
import os
import selectors
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress

import msgspec
from msgspec.structs import astuple

from dibs.brokers.batches import with_outcomes
from dibs.brokers.contract import PREFETCH_BYTES
from dibs.brokers.rates import as_unstarted
from dibs.brokers.url import read, scheme_of
from dibs.errors import AppNotFound, DibsError
from dibs.ledger.job_info import Note
from dibs.model.headers import CHECKPOINT, JOURNAL
from dibs.model.start_marks import bury_lost_run, has_start_mark
from dibs.model.tracebacks import gist
from dibs.outcome import Outcome, Released
from dibs.system.children import reap_orphans
from dibs.system.cpus import usable_cpus
from dibs.worker.frames import (
    Finished,
    Frame,
    Lingering,
    LoginSocket,
    OutcomeLogged,
    Overdue,
    OverMemory,
    ProgressFrame,
    Ready,
    RecycleRequest,
    Returned,
    Revised,
    SaveRequest,
    Setup,
    Stacks,
    StartFailed,
    Starting,
    StartRequest,
    StepRequest,
    TasksLoaded,
    TimerStarted,
    Warned,
)
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.backoff import RetryPause
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.cancelling import HeldJobCanceller, final
from dibs.worker.supervisor.consuming import import_broker
from dibs.worker.supervisor.crashes import judge_cancel
from dibs.worker.supervisor.executors.executor_process import ExecutorExit, make_room_for
from dibs.worker.supervisor.executors.handle import ExecutorHandle
from dibs.worker.supervisor.executors.slow_starts import SlowStarts
from dibs.worker.supervisor.executors.template import TemplateHandle
from dibs.worker.supervisor.features.progress import AwaitedSaves, NoteCollector
from dibs.worker.supervisor.features.start_marks import StartMarks
from dibs.worker.supervisor.features.steps import AwaitedSteps
from dibs.worker.supervisor.idle_exit import IdleExit
from dibs.worker.supervisor.logins import ExecutorLogin, LoginChannel
from dibs.worker.supervisor.monitoring.snapshots import SnapshotPublisher
from dibs.worker.supervisor.monitoring.stacks import StackTaker
from dibs.worker.supervisor.monitoring.worker_log import Activity, ids, suggest_cancel
from dibs.worker.supervisor.prefetch import BATCHES, most_held
from dibs.worker.supervisor.shutdown import STOP_TIMEOUT, Shutdown, end_executors
from dibs.worker.supervisor.signals import Signals, Stopped
from dibs.worker.supervisor.slots import Slots
from dibs.worker.supervisor.watchdog import Watchdog
lazy from dibs.worker.supervisor.monitoring import probes
lazy from dibs.worker.supervisor.monitoring.health import Health

log = logging.getLogger("dibs.worker")

#: Seconds that an executor has to exit after closing its socket, before it is killed.
_SILENT_TIMEOUT = 2.0
#: Seconds of inactivity after which a burst worker checks whether any job is still to come.
_BURST_SILENCE = 0.2
#: The longest wait of a turn, in seconds. A selector accepts at most 24 days, but a job's time limit can be longer.
_LONGEST_WAIT = 3600.0
#: A worker without any executor exits after this many failed attempts to start one.
_MOST_FAILED_STARTS = 5
#: New objects until the collector looks for cycles. By default, it would search each batch several times.
_COLLECT_AFTER = 10_000


def _nothing(*_: float) -> None:
    pass


class _Timer(msgspec.Struct, frozen=True, gc=False):
    """Work of one part of the supervisor that no socket announces. `Supervisor._timers` lists them all."""

    #: Returns the seconds until the part needs a turn, or None. The argument is `time.monotonic()`.
    timeout: Callable[[float], float | None] = _nothing
    #: The work to do before a turn stores outcomes and receives jobs, and the work to do afterwards.
    before: Callable[[], None] = _nothing
    after: Callable[[float], None] = _nothing


class Supervisor:
    """One lifetime of a worker, from the start of its first executor to the exit of its last."""

    def __init__(
        self,
        options: WorkerOptions,
        *,
        has_changed: Callable[[], bool] | None = None,
        on_import: Callable[[Ready], None] | None = None,
        on_ready: Callable[[Ready], None] | None = None,
    ) -> None:
        self._options = options
        #: Polled twice a second. Returns whether the worker must restart (`--reload`).
        self._has_changed = has_changed
        #: Each is called once, before and after connecting. A `DibsError` from it fails the start.
        self._report_import = on_import
        self._report_ready = on_ready
        self._selector = selectors.DefaultSelector()
        self._slots = Slots(options.slots, options.executors, options.max_processes)
        self._client = BrokerClient(self._selector)
        self._starts = SlowStarts()
        self._template = TemplateHandle(self._selector, self._on_frame, self._starts) if options.preloads else None
        self._watchdog = Watchdog(self._slots)
        self._canceller = HeldJobCanceller(self._slots, self._client)
        self._collector = NoteCollector(self._client)
        self._saves = AwaitedSaves(self._client)
        self._steps = AwaitedSteps(self._client)
        self._marks = StartMarks(self._client)
        self._snapshots = SnapshotPublisher(options, self._slots, self._client, self._collector)
        self._stacks = StackTaker(self._slots, self._client, self._snapshots)
        #: Executors that are expected to exit, each with the deadline at which it is killed.
        self._leaving: dict[ExecutorHandle, float] = {}
        #: The lost receipts that the executors have been notified of.
        self._lost: frozenset[object] = frozenset()
        #: Delays new executors while executors die without a job. The others keep working.
        self._spawn_pause = RetryPause()
        self._failed_starts = 0
        #: The URL for new executors. The first executor pins the location of an SQLite file.
        self._url = options.url
        self._activity = Activity() if options.is_verbose else None
        self._warnings: set[Warned] = set()
        self._signals = Signals()
        self._shutdown = Shutdown(self._signals, options.grace)
        self._failure: Exception | None = None
        self._quiet_since = time.monotonic()
        self._idle_exit = None if options.max_idle is None else IdleExit(options.max_idle, self._slots, self._client)
        #: Whether the last turn ended with a timer, and when to wake even without one. See `_timers`.
        self._has_timers, self._wake_at = True, math.inf
        #: The state that the metrics server reports. None without `--metrics`.
        self._health: Health | None = None
        self._serving: AbstractContextManager[None] = nullcontext()
        self._listening = ExitStack()
        if options.metrics:
            self._health = Health(self._client, self._snapshots, self._shutdown)
            self._serving = probes.serving(options.metrics, self._health)

    def run(self) -> None:
        """Run until the worker is stopped, or until `--burst` or `--max-idle` ends it.

        Raises:
            AppNotFound: the app cannot be imported. The message has the details for the user.
            UnknownQueue: an option names a queue that the app does not declare.
            BadURL: the app's broker cannot be shared with other processes.
            BrokerError: the broker cannot be used.
            BadOption: the metrics address cannot be bound.
        """
        with self._signals as signals, self._listening:
            self._listening.enter_context(self._serving)
            self._selector.register(signals, selectors.EVENT_READ, None)
            thresholds = gc.get_threshold()
            gc.set_threshold(_COLLECT_AFTER)
            try:
                self._replace()
                with suppress(Stopped), self._signals.interrupting():
                    import_broker(self._url)
                while not (self._shutdown.is_begun and self._shutdown.must_exit(is_idle=self._is_idle)):
                    self._turn()
            finally:
                gc.set_threshold(*thresholds)
                self._clean_up()
        if self._failure is not None:
            raise self._failure

    def stop_listening(self) -> None:
        """Free the address of the metrics for a successor. Any thread may call this."""
        self._listening.close()

    def abort(self, cause: str) -> None:
        """Stop without a grace period. Any thread may call this."""
        self._signals.abort(cause)

    @property
    def is_to_restart(self) -> bool:
        """Whether the worker stopped in order to restart."""
        return self._shutdown.is_to_restart

    # A turn

    def _turn(self) -> None:
        has_signal = False
        self._let_outcomes_accumulate()
        ready = self._selector.select(self._timeout())
        woken = time.monotonic()
        for key, events in ready:
            if key.data is None:
                has_signal = True
            elif isinstance(key.data, ExecutorHandle):
                self._on_socket(key.data, events)
            elif isinstance(key.data, TemplateHandle):
                self._on_template(key.data)
                has_signal = True  # the new executor may have died already
        if has_signal:  # last, because it closes the sockets of dead executors, which this turn's events may name
            self._signals.clear()
            self._snapshots.is_stale = True
            self._resize()
            self._reap()
        for executor in self._slots.executors:
            if len(executor.running) > executor.slots or woken >= executor.mirror_due:
                self._check_backlog(executor, woken)
        for timer in self._timers(woken, only_before=True):
            timer.before()
        self._receive()
        now = time.monotonic()
        if job_ids := self._client.take_stack_requests():
            self._stacks.on_requests(job_ids, now)
        self._has_timers = False
        for timer in self._timers(now):
            self._has_timers = True
            timer.after(now)
        self._client.record()  # store the jobs that were just recalled: the next turn may be far off
        if self._client.failure is not None:
            self._fail(self._client.failure)

    def _timers(self, now: float, *, only_before: bool = False) -> Iterator[_Timer]:  # noqa: C901 -- a flat list
        """Yield the timers of the parts that have work, in the order in which they run.

        Usually no part has work. The conditions read attributes, because calls are slow while the processor's caches
        are cold after a wait. For the same reason, a time that plain jobs keep pending only sets `_wake_at`.
        """
        client, snapshots, shutdown = self._client, self._snapshots, self._shutdown
        if client.outcome_log.count:  # before `_replace` stops an executor
            yield _Timer(client.outcome_log.timeout, before=self._send_outcome_log)
        if shutdown.is_begun or not self._slots.is_steady:
            yield _Timer(lambda _: self._spawn_pause.left, before=self._replace)
        if self._collector.has_notes:
            yield _Timer(self._collector.timeout, before=self._collector.flush)
        if only_before:  # the timers below have no `before`
            return
        if now >= self._stacks.due:
            yield _Timer(after=self._stacks.poll)
        self._wake_at = self._stacks.due
        if self._activity is not None and self._activity.unlogged:
            yield _Timer(self._activity.timeout, after=self._activity.tick)
        for executor in self._slots.executors:
            if executor.time_limits.deadlines or executor.cancels.deadlines:
                yield _Timer(self._watchdog.timeout, after=self._watchdog.kill_overdue)
                yield _Timer(self._canceller.timeout, after=self._canceller.wake)
                break
        if self._starts.awaited:
            yield _Timer(self._starts.timeout, after=self._starts.warn)
        if self._leaving:
            yield _Timer(lambda now: min(self._leaving.values()) - now, after=self._kill_late_leavers)
        if shutdown.is_begun or self._signals.stops or self._has_changed or self._options.is_burst or self._idle_exit:
            yield _Timer(self._shutdown_timeout, after=self._check_for_shutdown)
        is_failing = client.faults.has_any or (snapshots.last is not None and snapshots.last.errors)
        if is_failing or (snapshots.is_stale and (snapshots.due is None or now >= snapshots.due)):
            yield _Timer(snapshots.timeout, after=self._publish_status)
        elif snapshots.due is not None and snapshots.due < self._wake_at:
            self._wake_at = snapshots.due

    def _timeout(self) -> float:
        """Return how long this turn may wait for events."""
        now = time.monotonic()
        waits = [self._client.timeout()]
        if self._has_timers:
            waits += [timer.timeout(now) for timer in self._timers(now)]
        waits.append(self._wake_at - now)
        for executor in self._slots.executors:
            waits.append(executor.mirror_due - now)
            if len(executor.running) > executor.slots:
                waits.append(executor.window.timeout(len(executor.running), now))
        if self._health is not None:
            self._health.turn()
            self._health.has_executor = self._slots.has_executor
            waits.append(self._health.timeout)
        shortest = _LONGEST_WAIT
        for wait in waits:
            if wait is not None and wait < shortest:
                shortest = wait
        return shortest if shortest > 0 else 0.0

    def _publish_status(self, now: float) -> None:
        self._snapshots.publish_if_due(now, is_ending=self._shutdown.is_begun)

    # Receiving and assigning jobs

    def _receive(self) -> None:
        """Store the outcomes, receive jobs for the free slots, and start them."""
        free = 0 if self._shutdown.is_begun else self._slots.free
        deliveries = self._canceller.filter_cancelled(self._client.receive(free, self._slots.executors))
        if deliveries and (ended := self._slots.assign(deliveries)):
            for delivery, outcome in ended:
                self._client.end(delivery, outcome)
            self._client.record()  # before any assigned job starts, because it may kill this worker
            self._send_outcome_log()
        if deliveries:
            self._snapshots.is_stale = True
        if self._options.is_burst and (deliveries or not self._slots.is_idle):
            self._quiet_since = time.monotonic()
        if self._idle_exit is not None:
            self._idle_exit.note_turn()
        if self._marks.requests or self._marks.orphans:
            self._marks.serve()
        if (lost := self._client.lost()) != self._lost:
            self._on_lost(lost)
        if self._saves.requests or self._steps.stored:  # last, so that a lost run knows that when its wait ends
            self._saves.serve()
            self._steps.serve()
        for executor in self._slots.executors:
            if executor.link.flush() != executor.link.is_clogged:  # `_flush` without a call
                self._toggle_clogged(executor)
        if deliveries and self._options.max_jobs is not None:
            self._replace()  # an executor may have received its last job

    def _on_lost(self, lost: frozenset[object]) -> None:
        self._lost = lost
        for executor in self._slots.executors:
            executor.notify_lost(lost)
        self._canceller.stop_lost(lost)

    def _flush(self, executor: ExecutorHandle) -> None:
        if executor.link.flush() != executor.link.is_clogged:
            self._toggle_clogged(executor)

    def _toggle_clogged(self, executor: ExecutorHandle) -> None:
        """Begin or stop waiting for an executor's socket to accept more frames."""
        link = executor.link
        is_clogged = not link.is_clogged
        link.set_clogged(is_on=is_clogged)
        if link in self._selector.get_map():
            self._selector.modify(link, selectors.EVENT_READ | (selectors.EVENT_WRITE if is_clogged else 0), executor)

    def _check_backlog(self, executor: ExecutorHandle, woken: float) -> None:
        """Keep a long job from delaying the outcomes before it and the jobs behind it.

        Jobs may have ended since `woken`. With a later time, a slow broker would count as a long job.
        """
        if woken >= executor.mirror_due:
            held = len(executor.running)
            self._read(executor, with_mirror=True)
            self._snapshots.is_stale |= len(executor.running) < held
        if executor.window.is_stale(len(executor.running), woken):
            self._recall(executor)

    def _recall(self, executor: ExecutorHandle) -> None:
        """Requeue the jobs that an executor has not started."""
        self._client.release(map(as_unstarted, executor.recall()))

    # Reading the executors' frames

    def _let_outcomes_accumulate(self) -> None:
        """Let outcomes accumulate for up to 2 ms while every executor has prefetched jobs.

        A turn costs as much as dozens of short jobs. Woken by each outcome, the supervisor would fill a processor
        with small batches.
        """
        now, slack = time.monotonic(), math.inf
        for executor in self._slots.executors:
            if len(executor.running) < executor.slots + BATCHES:
                return
            slack = min(slack, executor.window.slack(len(executor.running), now))
            if slack <= 0 or executor.link.is_clogged:
                return
        if self._slots.executors:
            time.sleep(slack)

    def _on_socket(self, executor: ExecutorHandle, events: int) -> None:
        if events & selectors.EVENT_WRITE:
            self._flush(executor)
        if events & selectors.EVENT_READ:
            self._snapshots.is_stale = True
            self._read(executor)
            if executor.link.is_silent:
                # Either it is exiting and SIGCHLD follows, or a task closed descriptors that it does not own.
                self._selector.unregister(executor.link)
                self._leaving[executor] = time.monotonic() + _SILENT_TIMEOUT

    def _read(self, executor: ExecutorHandle, *, with_mirror: bool = False) -> None:
        """Handle an executor's frames in order. Consecutive runs that have returned form one batch."""
        try:
            frames = executor.link.read(is_ready=executor.lifecycle.is_ready, with_mirror=with_mirror)
        except msgspec.DecodeError as error:
            log.error("executor killed: invalid message pid=%d error=%s", executor.process.pid, error)
            executor.process.kill()
            frames = []
        returned: list[Returned] = []
        timers: list[TimerStarted] = []
        for frame in frames:
            if type(frame) is Returned:  # one per job, and `match` is slow
                returned.append(frame)
            elif type(frame) is TimerStarted:
                timers.append(frame)
            elif type(frame) is Finished:
                self._on_finished(executor, frame.number, frame.outcome)
            else:
                self._on_batch(executor, returned, timers)
                returned, timers = [], []
                self._on_frame(executor, frame)
        if returned or timers:
            self._on_batch(executor, returned, timers)
        pause, has_ended = self._spawn_pause, executor.advance(with_mirror=with_mirror)
        if has_ended and pause.seconds and executor.process.started >= pause.began:  # older ones prove nothing
            pause.reset()

    def _on_frame(self, executor: ExecutorHandle, frame: Frame) -> None:
        match frame:
            case ProgressFrame() | SaveRequest():
                self._on_note(executor, frame)
            case StepRequest():
                self._steps.on_frame(executor, frame)
            case Overdue(number=number):
                self._on_overdue(executor, number)
            case Lingering(number=number, outcome=outcome):
                self._watchdog.linger(executor, number, outcome)
            case OutcomeLogged(number=number):
                self._client.outcome_log.confirm(executor, number)
            case RecycleRequest():
                executor.lifecycle.wear_out("a thread was interrupted")
            case OverMemory(used_bytes=used):
                executor.lifecycle.retire_at_limit(f"{used / 1e6:.0f} MB in use")
                self._recall(executor)
            case Stacks(stacks=stacks):
                self._stacks.on_frame(executor, stacks, time.monotonic())
            case Warned():
                self._on_warned(frame)
            case Revised() | TasksLoaded():
                self._client.on_frame(frame)
            case _:
                self._on_start_frame(executor, frame)

    def _on_start_frame(self, executor: ExecutorHandle, frame: Frame) -> None:
        match frame:
            case LoginSocket(shared=shared):
                executor.link.accept_login_socket(shared)
            case Ready():
                self._on_ready(executor, frame)
            case StartFailed(error=error):
                self._on_refused(executor, error)
            case StartRequest(number=number):
                self._marks.on_frame(executor, number)
            case Starting(number=number):
                self._marks.confirm(executor, number)
            case _:
                raise TypeError(f"An executor sent a {type(frame).__name__}.")

    def _on_note(self, executor: ExecutorHandle, frame: ProgressFrame | SaveRequest) -> None:
        if isinstance(frame, ProgressFrame):
            self._collector.on_frame(executor, frame.number, frame.note)
        else:
            self._collector.on_frame(executor, frame.number, Note(checkpoint=frame.header))
            self._saves.on_frame(executor, frame.number, frame.serial)

    def _on_overdue(self, executor: ExecutorHandle, number: int) -> None:
        """Send no more jobs to an executor in which a run or its work does not end. Its other runs may finish."""
        if number in executor.time_limits.deadlines:
            executor.time_limits.mark_overdue(number)
            executor.lifecycle.retire()
            self._recall(executor)

    def _on_warned(self, warning: Warned) -> None:
        if warning not in self._warnings:  # every executor sends the same ones
            self._warnings.add(warning)
            log.warning(warning.text, *warning.values)

    # Outcomes, which the next `_receive` settles

    def _on_batch(
        self, executor: ExecutorHandle, returned: Sequence[Returned], timers: Sequence[TimerStarted]
    ) -> None:
        """Finish the runs that have returned, and watch the time limits of those that still run."""
        numbers: Sequence[int] = ()
        if executor.cancels.stopped:
            stopped = executor.cancels.stopped.intersection(each.number for each in returned)
            returned = [each for each in returned if each.number not in stopped]
            for number in stopped:
                self._on_finished(executor, number, Released())
        if returned:
            numbers, *values = zip(*sorted(map(astuple, returned)), strict=True)
            ended = with_outcomes(self._slots.finish(executor, *numbers), *values)
            self._client.end_done(ended)
            for number in self._collector.runs.intersection(numbers):
                self._collector.end(number)
            if self._activity is not None:
                self._activity.add_all(ended, time.monotonic())
        finished = set(numbers) if timers else ()
        for began in timers:
            if began.number not in finished:
                self._watchdog.begin(executor, began)
                self._stacks.expect(executor, began)

    def _on_finished(self, executor: ExecutorHandle, number: int, outcome: Outcome) -> None:
        if number in executor.cancels.stopped:  # even if it has returned, because it may have given up
            if self._marks.adopt_run(executor, number):
                return
            outcome = judge_cancel(executor, number, executor.running[number])
            if type(outcome) is Released:
                self._client.interrupt(executor.running[number], executor.run_of(number))
        elif number in executor.cancels.deadlines:
            outcome = final(outcome)
        elif type(outcome) is Released and CHECKPOINT in executor.running[number].message.headers:
            self._client.interrupt(executor.running[number], executor.run_of(number))
            log.info("job handed over at its checkpoint job=%s", ids([executor.running[number]]))
        elif type(outcome) is Released and JOURNAL in executor.running[number].message.headers:
            self._client.interrupt(executor.running[number], executor.run_of(number))
            log.info("job handed over job=%s", ids([executor.running[number]]))
        (delivery,) = self._slots.finish(executor, number)
        self._client.end(delivery, outcome)
        if number in self._collector.runs:
            self._collector.end(number)
        if self._activity is not None:
            self._activity.add_all([(delivery, outcome)], time.monotonic())

    def _send_outcome_log(self) -> None:
        self._client.outcome_log.send(self._slots.executors, self._options.slots)

    # Starting executors

    def _replace(self) -> None:
        """Start executors to replace dead or worn ones, and for suspects. Stop the surplus ones."""
        if self._slots.is_steady and not self._shutdown.is_begun:
            return
        self._slots.start_suspects()
        if self._shutdown.is_begun:
            if self._client.outcome_log.asks_for_executor(self._slots.executors) and self._may_spawn():
                self._spawn()
            return
        while self._slots.lacks_executors and self._may_spawn():
            self._spawn()
        for executor in self._slots.retire():
            self._recall(executor)
        self._slots.drain_for_suspects()
        for executor in self._slots.executors:
            if self._client.reconciling is not None and self._client.reconciling.waits_for(executor):
                continue
            if executor.lifecycle.is_retired and not executor.running and not executor.lifecycle.is_stopped:
                executor.stop()
                self._leaving.setdefault(executor, time.monotonic() + STOP_TIMEOUT)

    def _resize(self) -> None:
        """Add or remove executors as signals requested."""
        for change in self._signals.take_changes():
            if self._slots.resize(change):
                self._client.set_slots(self._slots.total)
                log.info("slots changed slots=%d", self._slots.total)
            elif change > 0:
                log.warning("--max-processes allows no further executor slots=%d", self._slots.total)
            else:
                log.warning("the last executor stays; to stop the worker send SIGTERM slots=%d", self._slots.total)

    def _may_spawn(self) -> bool:
        """Return whether an executor may be started now. More imports than CPUs would delay the first job."""
        if self._spawn_pause.is_on or self._slots.is_full:
            return False
        if self._template is not None:
            return self._template.may_ask(is_worker_ready=self._client.is_connected)
        return self._client.is_connected or len(self._slots.executors) < usable_cpus()

    def _spawn(self) -> None:
        options = self._options
        make_room_for(len(self._slots.executors) + 1)
        setup = Setup(
            options.app,
            self._url,
            options.slots,
            options.logs_json,
            options.path,
            options.imports,
            options.max_memory,
            started=self._snapshots.started,
        )
        try:
            if self._template is None:
                self._add(ExecutorHandle(setup, options.max_jobs))
            else:
                self._template.ask(setup)
        except OSError as error:
            if not self._client.is_connected:
                raise
            self._on_not_started(error)

    def _on_template(self, template: TemplateHandle) -> None:
        try:
            if (executor := template.receive(self._options.max_jobs)) is not None:
                self._add(executor)
        except OSError as error:
            self._on_not_started(error)

    def _add(self, executor: ExecutorHandle) -> None:
        executor.lifecycle.set_quarantine(is_on=self._slots.lacks_quarantine)
        self._slots.executors.append(executor)
        self._starts.begin("executor", executor.process.pid)
        self._selector.register(executor.link, selectors.EVENT_READ, executor)

    def _on_ready(self, executor: ExecutorHandle, ready: Ready) -> None:
        self._failed_starts = 0
        self._starts.end(executor.process.pid)
        executor.lifecycle.mark_ready()  # even if connecting fails, its stop hooks must run
        self._slots.forget_start_error()
        if not self._client.is_connected and self._failure is None:
            try:
                self._connect(ready)
            except Stopped:
                return
            except DibsError as error:
                self._fail(error)
                return
        executor.window.most = most_held(ready.url)
        executor.window.most_bytes = PREFETCH_BYTES // self._options.executors
        if descriptors := self._client.descriptors:
            executor.process.keep_open(descriptors)
        if self._client.reconciling is not None:
            self._client.reconciling.on_ready(executor)
        self._slots.start_suspects()

    def _connect(self, ready: Ready) -> None:
        options = self._options
        if self._report_import is not None:
            self._report_import(ready)
        login = ExecutorLogin(self._login_channels) if self._login_channels() else None
        address = msgspec.structs.replace(read(ready.url), login=login, setting=ready.setting)
        with self._signals.interrupting():
            self._client.connect(address, ready, options)
        if scheme_of(ready.url).is_file:  # later executors must use the same file
            self._url = ready.url
        self._client.set_slots(self._slots.total)
        self._slots.returns = self._client.returns
        self._slots.has_atomic_settle = self._client.has_atomic_settle
        if self._health is not None:
            self._health.has_executor = True
            self._health.on_connect(address, ready)
        self._replace()  # the executors that `_may_spawn` has held back
        log.info(
            "worker ready worker=%s broker=%s queues=%s slots=%d tasks=%d",
            f"{socket.gethostname()}:{os.getpid()}",
            self._client.location,
            ",".join(self._client.queues),
            self._slots.total,
            len(ready.tasks),
        )
        if self._report_ready is not None:
            self._report_ready(ready)

    def _login_channels(self) -> list[LoginChannel]:
        """Return the channels on which executors supply the login. Any thread may call this."""
        links = [executor.link for executor in self._slots.executors.copy()]
        return [link.login_channel for link in links if link.login_channel is not None]

    def _on_refused(self, executor: ExecutorHandle, error: str) -> None:
        executor.lifecycle.mark_refused()
        self._slots.start_error = gist(error)
        if not self._client.is_connected:
            self._fail(AppNotFound(error))
        elif self._slots.has_executor:
            log.error("an executor could not start; the others continue\n%s", error)
        else:
            log.error("an executor could not start; no executor is left to take jobs\n%s", error)

    def _on_not_started(self, error: OSError) -> None:
        self._slots.start_error, self._snapshots.is_stale = str(error), True
        self._note_failed_start()
        if not self._shutdown.is_begun:
            log.error("executor not started; trying again in %.1f s: %s", self._spawn_pause.seconds, error)

    def _note_failed_start(self) -> None:
        """Wait before the next start. Give up if no executor works, so that a service manager can step in."""
        self._spawn_pause.begin()
        if self._shutdown.is_begun or any(executor.lifecycle.is_ready for executor in self._slots.executors):
            return
        self._failed_starts += 1
        if self._failed_starts >= _MOST_FAILED_STARTS:
            self._fail(
                AppNotFound(
                    f"No executor is left for {self._options.app}, and {self._failed_starts} in a row have failed. "
                    "Fix the error that is logged above, then start the worker again."
                )
            )

    # Deaths of executors

    def _kill_late_leavers(self, now: float) -> None:
        for executor, deadline in self._leaving.items():
            if now >= deadline:
                executor.process.kill()
                self._leaving[executor] = now + STOP_TIMEOUT

    def _reap(self) -> None:
        """Reap the dead executors, and decide the outcomes of their jobs."""
        for executor in list(self._slots.executors):
            if (death := executor.process.reap()) is not None:
                self._on_death(executor, death)
        pids = [executor.process.pid for executor in self._slots.executors]
        if (template := self._template) is None:
            reap_orphans(pids)
            return
        if (death := template.reap()) is not None and not pids and not self._client.is_connected:
            self._fail(AppNotFound(f"The template died while it imported {self._options.app}: {death}."))
        if not template.is_asked:  # until it has answered, the new executor looks like an orphan
            reap_orphans(pids + template.pids, is_adopting=True)

    def _on_death(self, executor: ExecutorHandle, death: ExecutorExit) -> None:
        self._read_last(executor)
        if executor.link in self._selector.get_map():
            self._selector.unregister(executor.link)
        self._leaving.pop(executor, None)
        self._starts.end(executor.process.pid)
        self._recall(executor)  # jobs that it never started are not to blame
        executor.close()
        held = list(executor.running.values())
        for number in executor.running:
            self._collector.end(number)
        runs = [executor.run_of(number) for number in executor.running]
        ended = self._slots.bury(executor, death)
        judged = {
            delivery.receipt for delivery, outcome in ended if not isinstance(outcome, Released) and outcome.run
        }
        for delivery, run in zip(held, runs, strict=True):
            if delivery.receipt not in judged:
                self._client.interrupt(delivery, run)
        for delivery, outcome in ended:
            self._client.end(delivery, outcome)
        if self._shutdown.is_begun:
            self._client.release(self._slots.release_suspects())
        if executor.lifecycle.is_retired and not held:
            return
        if not executor.lifecycle.is_refused:
            log.warning("executor died pid=%d cause=%s jobs=%s", executor.process.pid, death, ids(held))
            if not executor.lifecycle.is_ready:
                self._slots.start_error = str(death)
        if not executor.lifecycle.is_ready and not self._client.is_connected:
            self._fail(AppNotFound(f"The executor died while it imported {self._options.app}: {death}."))
        if not held and not self._spawn_pause.is_on:  # several that die together are one failure
            self._note_failed_start()

    def _read_last(self, executor: ExecutorHandle) -> None:
        """Read a dead executor's last frames, and finish the runs whose leftovers have died with it."""
        self._read(executor, with_mirror=True)
        if executor.lingering and executor.verdicts is not None:
            executor.lifecycle.retire()  # its death is not a failed start
        for number, outcome in list(executor.lingering.items()):
            self._on_finished(executor, number, outcome)
        self._marks.adopt(executor)

    # Shutdown

    def _check_for_shutdown(self, now: float) -> None:
        was_begun = self._shutdown.is_begun
        self._begin_shutdown_if_due(now)
        if self._shutdown.is_begun and not was_begun:
            self._client.withdraw()
            self._snapshots.hurry()

    def _begin_shutdown_if_due(self, now: float) -> None:
        if self._shutdown.begin_if_signalled():
            log.info("stopping; running jobs have %.0f s to finish jobs=%d", self._options.grace, self._slots.held)
            self._recall_all()
        if self._shutdown.is_begun:
            return
        if self._has_changed is not None and self._has_changed():
            log.info("a file changed; restarting when running jobs have finished jobs=%d", self._slots.held)
            self._shutdown.begin(grace=None, is_to_restart=True)
            self._recall_all()
            running = [delivery for executor in self._slots.executors for delivery in executor.running.values()]
            suggest_cancel(running, self._options.app, self._options.url)
        elif self._options.is_burst and now - self._quiet_since >= _BURST_SILENCE:
            self._quiet_since = now
            if self._client.is_drained():
                self._shutdown.begin(grace=None)
        elif self._idle_exit is not None and self._idle_exit.is_due(now):
            log.info("stopping; no job for %g s", self._options.max_idle)
            if waiting := self._client.left_waiting:
                log.info("jobs that are delayed, paused or limited wait for the next worker jobs=%d", waiting)
            self._shutdown.begin(grace=None)

    def _shutdown_timeout(self, now: float) -> float | None:
        waits = [self._shutdown.left]
        if self._options.is_burst and self._client.is_connected:
            waits.append(_BURST_SILENCE)
        if self._idle_exit is not None and not self._shutdown.is_begun:
            waits.append(self._idle_exit.timeout(now))
        if self._has_changed is not None:
            waits.append(0.5)
        return min((wait for wait in waits if wait is not None), default=None)

    def _recall_all(self) -> None:
        """Requeue the unstarted jobs (guarantee P5, fair dispatch), and interrupt those with checkpoints or steps."""
        for executor in self._slots.executors:
            self._recall(executor)
            executor.interrupt_at_checkpoints()
            self._flush(executor)
        self._client.release(self._slots.release_suspects())

    @property
    def _is_idle(self) -> bool:
        client = self._client
        is_empty = self._slots.is_idle and not self._marks.orphans
        return is_empty and not client.has_outcomes and not client.outcome_log.is_busy(self._slots.executors)

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        self._shutdown.begin(grace=0.0, is_to_restart=True)  # a change to a file may fix the error

    def _clean_up(self) -> None:
        """Kill the busy executors, requeue their jobs without using an attempt, and stop the idle ones gracefully."""
        busy = [executor for executor in self._slots.executors if executor.running]
        for executor in busy:
            self._kill_busy(executor)
        self._marks.serve()
        if self._activity is not None:
            self._activity.flush()
        held = self._slots.clear()
        if held:
            log.warning("requeued unfinished jobs=%s", ids(held))
        self._client.release(held)
        try:
            self._client.close(self._shutdown.timeout)
        finally:
            end_executors([executor for executor in self._slots.executors if executor not in busy])
            if self._template is not None:
                self._template.close()
            self._client.disconnect()
            self._selector.close()
            for executor in self._slots.executors:
                executor.close()

    def _kill_busy(self, executor: ExecutorHandle) -> None:
        """Kill an executor at the end of the grace period, and bury its jobs that have a start mark."""
        executor.process.kill()
        executor.process.reap(is_waiting=True)
        self._read_last(executor)
        self._recall(executor)
        cause = "The worker was stopped, and this job did not end within the grace period."
        if self._shutdown.is_cut_short:
            cause += f" That period ended early, after {self._signals.second_stop}."
        for number, delivery in list(executor.running.items()):
            run, is_cancelled = executor.run_of(number), number in executor.cancels.deadlines
            if has_start_mark(delivery.message):
                outcome = judge_cancel(executor, number, delivery) if is_cancelled else bury_lost_run(cause, run)
                self._client.end(executor.finish(number)[0], outcome)
                continue
            self._client.interrupt(delivery, run)
            if CHECKPOINT in delivery.message.headers:
                self._warn_of_late_save(executor, number)

    def _warn_of_late_save(self, executor: ExecutorHandle, number: int) -> None:
        saved = self._collector.saved.get(number)
        age = "never in this run" if saved is None else f"{time.monotonic() - saved:.1f} s ago"
        log.warning(
            "job was stopped before its next checkpoint job=%s saved=%s", ids([executor.running[number]]), age
        )
