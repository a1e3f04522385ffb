"""The supervisor: one thread that owns the broker connection, the slots and the signals.

It never imports or runs user code, so no task can starve its heartbeat, block its outcomes, leak its memory or crash
it. In each turn it waits for events, stores outcomes, receives jobs for the free slots and dispatches them.
"""

from __future__ import annotations

import gc
import logging
import math
import os
import selectors
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import astuple

from dibs.brokers.batches import with_outcomes
from dibs.brokers.rates import as_unstarted
from dibs.brokers.url import read, scheme_of
from dibs.errors import AppNotFound, DibsError
from dibs.ledger.job_info import Note
from dibs.model.headers import CHECKPOINT
from dibs.model.start_marks import bury_lost_run, has_start_mark
from dibs.outcome import Cancelled, Outcome, Released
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
    TasksLoaded,
    TimerStarted,
    Warned,
)
from dibs.worker.options import WorkerOptions
from dibs.worker.supervisor.backoff import RetryPause
from dibs.worker.supervisor.broker_client import BrokerClient
from dibs.worker.supervisor.cancelling import Canceller, final
from dibs.worker.supervisor.executors.executor_process import ExecutorExit, make_room_for
from dibs.worker.supervisor.executors.handle import Child
from dibs.worker.supervisor.executors.slow_starts import SlowStarts
from dibs.worker.supervisor.executors.template import Template
from dibs.worker.supervisor.features.progress import AwaitedSaves, NoteCollector
from dibs.worker.supervisor.features.start_marks import StartMarker
from dibs.worker.supervisor.logins import ExecutorLogin, LoginLine
from dibs.worker.supervisor.monitoring.snapshots import SnapshotPublisher
from dibs.worker.supervisor.monitoring.stacks import StackTaker
from dibs.worker.supervisor.monitoring.worker_log import Activity, ids, suggest_cancel
from dibs.worker.supervisor.prefetch import BATCHES, most_held
from dibs.worker.supervisor.shutdown import STOP_TIMEOUT, Shutdown, end_executors
from dibs.worker.supervisor.signals import Signals, Stopped
from dibs.worker.supervisor.slots import Slots
from dibs.worker.supervisor.watchdog import Watchdog

if TYPE_CHECKING:
    from dibs.worker.supervisor.monitoring.health import Health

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
        self._slots = Slots(options.slots, options.executors)
        self._client = BrokerClient(self._selector)
        self._starts = SlowStarts()
        self._template = Template(self._selector, self._on_frame, self._starts) if options.preloads else None
        self._watchdog = Watchdog()
        self._canceller = Canceller(self._slots, self._client)
        self._collector = NoteCollector(self._client)
        self._saves = AwaitedSaves(self._client)
        self._marker = StartMarker(self._client)
        self._snapshots = SnapshotPublisher(options, self._slots, self._client, self._collector)
        self._stacks = StackTaker(self._slots, self._client, self._snapshots)
        #: Executors that are expected to exit, each with the deadline at which it is killed.
        self._leaving: dict[Child, float] = {}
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
        #: Whether the last turn ended without upkeep.
        self._is_routine = False
        #: The state that the metrics server reports. None without `--metrics`.
        self._health: Health | None = None
        self._serving: AbstractContextManager[None] = nullcontext()
        self._listening = ExitStack()
        if options.metrics:
            from dibs.worker.supervisor.monitoring import health, probes  # noqa: PLC0415 -- takes 4 MB

            self._health = health.Health(self._client, self._snapshots, self._shutdown)
            self._serving = probes.serving(options.metrics, self._health)

    def run(self) -> None:
        """Run until the worker is stopped or, with `--burst`, until no job is ready.

        Raises:
            AppNotFound: the app cannot be imported. The message has the details for the user.
            UnknownQueue: `-q` names a queue that the app does not declare.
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
                while not (self._shutdown.is_begun and self._shutdown.is_there(is_idle=self._is_idle)):
                    self._turn()
            finally:
                gc.set_threshold(*thresholds)
                self._clean_up()
        if self._failure is not None:
            raise self._failure

    def stop_listening(self) -> None:
        """Free the address of the metrics for a successor. Any thread may call this."""
        self._listening.close()

    @property
    def is_to_restart(self) -> bool:
        """Whether the worker stopped in order to restart."""
        return self._shutdown.is_to_restart

    @property
    def _is_idle(self) -> bool:
        client = self._client
        is_empty = self._slots.is_idle and not self._marker.orphans
        return is_empty and not client.has_outcomes and not client.outcome_log.is_busy(self._slots.children)

    # A turn

    def _turn(self) -> None:
        has_signal = False
        self._gather()
        news = self._selector.select(self._timeout())
        heard = time.monotonic()
        for key, events in news:
            if key.data is None:
                has_signal = True
            elif isinstance(key.data, Child):
                self._on_child(key.data, events)
            elif isinstance(key.data, Template):
                self._on_template(key.data)
                has_signal = True  # the new executor may have died already
        if has_signal:  # last, because it closes the sockets of dead executors, which this turn's events may name
            self._signals.clear()
            self._snapshots.is_stale = True
            self._resize()
            self._reap()
        for child in self._slots.children:
            if len(child.running) > child.slots or heard >= child.mirror_due:
                self._look_at_backlog(child, heard)
        if self._has_upkeep():
            self._client.outcome_log.send(self._slots.children, self._options.slots)  # before an executor is stopped
            self._replace()
            self._collector.tell()
        self._hand_out()
        now = time.monotonic()
        self._stacks.look(now)
        if self._activity is not None:
            self._activity.tick(now)
        self._is_routine = not self._has_upkeep()
        if not self._is_routine:
            self._look_at_the_clock(now)
        self._client.record()  # store the jobs that were just recalled: the next turn may be far off
        if self._client.failure is not None:
            self._fail(self._client.failure)

    def _look_at_backlog(self, child: Child, heard: float) -> None:
        """Keep a long job from delaying the outcomes before it and the jobs behind it.

        Jobs may have ended since `heard`. Judged by a later time, a slow broker would look like a long job.
        """
        if heard >= child.mirror_due:
            held = len(child.running)
            self._read(child, with_mirror=True)
            self._snapshots.is_stale |= len(child.running) < held
        if child.window.is_stale(len(child.running), heard):
            self._recall(child)

    def _has_upkeep(self) -> bool:
        """Return whether anything needs attention, apart from jobs that begin and end.

        Usually nothing does. Calling each part to find that out would be slow, because the processor's caches are
        cold after a wait. So a part with a timer must be listed here, and in `_upkeep_timeouts`.
        """
        for child in self._slots.children:
            if child.time_limits.deadlines or child.cancels.deadlines:
                return True
        snapshots = self._snapshots
        return bool(
            self._options.is_burst
            or self._has_changed
            or self._signals.stops
            or self._shutdown.is_begun
            or self._leaving
            or self._starts.awaited
            or self._collector.has_notes
            or self._client.outcome_log.count
            or self._client.faults.has_any
            or (snapshots.last is not None and snapshots.last.errors)
            or (snapshots.is_stale and (snapshots.due is None or time.monotonic() >= snapshots.due))
            or not self._slots.is_steady
        )

    def _gather(self) -> None:
        """Let outcomes accumulate for up to 2 ms while every executor has prefetched jobs.

        A turn costs as much as dozens of short jobs. Woken by each outcome, the supervisor would fill a processor
        with small batches.
        """
        now, slack = time.monotonic(), math.inf
        for child in self._slots.children:
            if len(child.running) < child.slots + BATCHES:
                return
            slack = min(slack, child.window.slack(len(child.running), now))
            if slack <= 0 or child.link.is_clogged:
                return
        if self._slots.children:
            time.sleep(slack)

    def _timeout(self) -> float:
        """Return how long this turn may wait for events."""
        now = time.monotonic()
        waits = [self._client.timeout(), self._stacks.due - now]
        if not self._is_routine:
            waits += self._upkeep_timeouts(now)
        elif self._snapshots.due is not None:
            waits.append(self._snapshots.due - now)
        for child in self._slots.children:
            waits.append(child.mirror_due - now)
            if len(child.running) > child.slots:
                waits.append(child.window.timeout(len(child.running), now))
        if self._health is not None:
            self._health.turn()
            self._health.has_executor = self._slots.has_executor
            waits.append(self._health.timeout)
        if self._activity is not None:
            waits.append(self._activity.timeout(now))
        shortest = _LONGEST_WAIT
        for wait in waits:
            if wait is not None and wait < shortest:
                shortest = wait
        return shortest if shortest > 0 else 0.0

    def _upkeep_timeouts(self, now: float) -> list[float | None]:
        waits = [self._spawn_pause.left, self._shutdown.left, self._starts.timeout(now), self._canceller.timeout(now)]
        waits += [self._collector.timeout(now), self._snapshots.timeout(now), self._client.outcome_log.timeout(now)]
        waits += [self._watchdog.timeout(child, now) for child in self._slots.children if child.time_limits.deadlines]
        if self._leaving:
            waits.append(min(self._leaving.values()) - now)
        if self._options.is_burst and self._client.is_connected:
            waits.append(_BURST_SILENCE)
        if self._has_changed is not None:
            waits.append(0.5)
        return waits

    def _on_child(self, child: Child, events: int) -> None:
        if events & selectors.EVENT_WRITE:
            self._flush(child)
        if events & selectors.EVENT_READ:
            self._snapshots.is_stale = True
            self._read(child)
            if child.link.is_silent:
                # Either it is exiting and SIGCHLD follows, or a task closed descriptors that it does not own.
                self._selector.unregister(child.link)
                self._leaving[child] = time.monotonic() + _SILENT_TIMEOUT

    def _read(self, child: Child, *, with_mirror: bool = False) -> None:
        """Handle an executor's frames in order, but the runs that have returned as one batch."""
        try:
            frames = child.link.read(is_ready=child.lifecycle.is_ready, with_mirror=with_mirror)
        except msgspec.DecodeError as error:
            log.error("executor killed: invalid message pid=%d error=%s", child.process.pid, error)
            child.process.kill()
            frames = []
        returned: list[Returned] = []
        timers: list[TimerStarted] = []
        for frame in frames:
            if type(frame) is Returned:  # one per job, and `match` is slow
                returned.append(frame)
            elif type(frame) is TimerStarted:
                timers.append(frame)
            elif type(frame) is Finished:
                self._on_finished(child, frame.number, frame.outcome)
            else:
                self._on_batch(child, returned, timers)
                returned, timers = [], []
                self._on_frame(child, frame)
        if returned or timers:
            self._on_batch(child, returned, timers)
        pause = self._spawn_pause
        if child.advance() and pause.seconds and child.process.started >= pause.began:  # older ones prove nothing
            pause.reset()

    def _on_frame(self, child: Child, frame: Frame) -> None:
        match frame:
            case ProgressFrame() | SaveRequest():
                self._on_note(child, frame)
            case Overdue(number=number):
                self._on_overdue(child, number)
            case Lingering(number=number, outcome=outcome):
                child.mark_lingering(number, outcome)
            case OutcomeLogged(number=number):
                self._client.outcome_log.confirm(child, number)
            case RecycleRequest():
                child.lifecycle.wear_out("a thread was interrupted")
            case OverMemory(used_bytes=used):
                child.lifecycle.retire_at_limit(f"{used / 1e6:.0f} MB in use")
                self._recall(child)
            case Stacks(stacks=stacks):
                self._stacks.hear(child, stacks, time.monotonic())
            case Warned():
                self._on_warned(frame)
            case Revised() | TasksLoaded():
                self._client.hear(frame)
            case _:
                self._on_start_frame(child, frame)

    def _on_start_frame(self, child: Child, frame: Frame) -> None:
        match frame:
            case LoginSocket(shared=shared):
                child.link.accept_login_socket(shared)
            case Ready():
                self._on_ready(child, frame)
            case StartFailed(error=error):
                self._on_refused(child, error)
            case StartRequest(number=number):
                self._marker.hear(child, number)
            case Starting(number=number):
                self._marker.confirm(child, number)
            case _:
                raise TypeError(f"An executor sent a {type(frame).__name__}.")

    def _on_note(self, child: Child, frame: ProgressFrame | SaveRequest) -> None:
        if isinstance(frame, ProgressFrame):
            self._collector.hear(child, frame.number, frame.note)
        else:
            self._collector.hear(child, frame.number, Note(checkpoint=frame.header))
            self._saves.hear(child, frame.number, frame.serial)

    def _on_batch(self, child: Child, returned: Sequence[Returned], timers: Sequence[TimerStarted]) -> None:
        """Finish the runs that have returned, and watch the time limits of those that still run."""
        numbers: Sequence[int] = ()
        if returned:
            numbers, *values = zip(*sorted(map(astuple, returned)), strict=True)
            ended = with_outcomes(self._slots.finish(child, *numbers), *values)
            self._client.end_done(ended)
            for number in self._collector.runs.intersection(numbers):
                self._collector.end(number)
            if self._activity is not None:
                self._activity.add_all(ended, time.monotonic())
        finished = set(numbers) if timers else ()
        for began in timers:
            if began.number not in finished:
                self._watchdog.begin(child, began)
                self._stacks.expect(child, began)

    def _on_finished(self, child: Child, number: int, outcome: Outcome) -> None:
        if number in child.cancels.deadlines:
            outcome = final(outcome)
        if type(outcome) is Released and CHECKPOINT in child.running[number].message.headers:
            self._client.interrupt(child.running[number], child.run_of(number))
            log.info("job handed over at its checkpoint job=%s", ids([child.running[number]]))
        (delivery,) = self._slots.finish(child, number)
        self._client.end(delivery, outcome)
        if number in self._collector.runs:
            self._collector.end(number)
        if self._activity is not None:
            self._activity.add_all([(delivery, outcome)], time.monotonic())

    def _on_warned(self, warning: Warned) -> None:
        if warning not in self._warnings:  # every executor sends the same ones
            self._warnings.add(warning)
            log.warning(warning.text, *warning.values)

    def _on_ready(self, child: Child, ready: Ready) -> None:
        self._failed_starts = 0
        self._starts.end(child.process.pid)
        child.lifecycle.mark_ready()  # even if connecting fails, its stop hooks must run
        if not self._client.is_connected and self._failure is None:
            try:
                self._connect(ready)
            except Stopped:
                return
            except DibsError as error:
                self._fail(error)
                return
        child.window.most = most_held(ready.url)
        if descriptors := self._client.descriptors:
            child.process.keep_open(descriptors)
        if self._client.reconciling is not None:
            self._client.reconciling.greet(child)
        self._slots.start_suspects()

    def _on_refused(self, child: Child, error: str) -> None:
        child.lifecycle.mark_refused()
        if not self._client.is_connected:
            self._fail(AppNotFound(error))
        elif self._slots.has_executor:
            log.error("an executor could not be replaced; the others continue\n%s", error)
        else:
            log.error("an executor could not be replaced; no executor is left to take jobs\n%s", error)

    def _on_overdue(self, child: Child, number: int) -> None:
        """Send no more jobs to an executor in which a run ignores its time limit. Its other runs may finish."""
        if number in child.time_limits.deadlines:
            child.time_limits.mark_overdue(number)
            child.lifecycle.retire()
            self._recall(child)

    def _connect(self, ready: Ready) -> None:
        options = self._options
        if self._report_import is not None:
            self._report_import(ready)
        login = ExecutorLogin(self._login_lines) if self._login_lines() else None
        address = msgspec.structs.replace(read(ready.url), login=login, setting=ready.setting)
        with self._signals.interrupting():
            self._client.connect(address, ready, options)
        if scheme_of(ready.url).is_file:  # later executors must use the same file
            self._url = ready.url
        self._slots.returns = self._client.returns
        self._slots.has_atomic_settle = self._client.has_atomic_settle
        if self._health is not None:
            self._health.has_executor = True
            self._health.know(address, ready)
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

    def _login_lines(self) -> list[LoginLine]:
        """Any thread may call this."""
        links = [child.link for child in self._slots.children.copy()]
        return [link.login_line for link in links if link.login_line is not None]

    def _hand_out(self) -> None:
        """Store the outcomes, receive jobs for the free slots, and start them."""
        free = 0 if self._shutdown.is_begun else self._slots.free
        deliveries = self._canceller.sift(self._client.receive(free, self._slots.children))
        if deliveries and (ended := self._slots.assign(deliveries)):
            for delivery, outcome in ended:
                self._client.end(delivery, outcome)
            self._client.record()  # before any assigned job starts, because it may kill this worker
            self._client.outcome_log.send(self._slots.children, self._options.slots)
        if deliveries:
            self._snapshots.is_stale = True
        if self._options.is_burst and (deliveries or not self._slots.is_idle):
            self._quiet_since = time.monotonic()
        if self._marker.requests or self._marker.orphans:
            self._marker.serve()
        if self._saves.requests:
            self._saves.serve()
        known, self._lost = self._lost, self._client.lost()
        for child in self._slots.children:
            if self._lost != known:
                child.tell_lost(self._lost)
            if child.link.flush() != child.link.is_clogged:  # `_flush` without a call
                self._toggle_clogged(child)
        if deliveries and self._options.max_jobs is not None:
            self._replace()  # an executor may have received its last job

    def _recall(self, child: Child) -> None:
        """Requeue the jobs that an executor has not started."""
        self._client.release(map(as_unstarted, child.recall()))

    # Executors

    def _replace(self) -> None:
        """Start executors to replace dead or worn ones, and for suspects. Stop the surplus ones."""
        if self._slots.is_steady and not self._shutdown.is_begun:
            return
        self._slots.start_suspects()
        if self._shutdown.is_begun:
            if self._client.outcome_log.asks_for_executor(self._slots.children) and self._may_spawn():
                self._spawn()
            return
        while self._slots.lacks_executors and self._may_spawn():
            self._spawn()
        for child in self._slots.retire():
            self._recall(child)
        for child in self._slots.children:
            if self._client.reconciling is not None and self._client.reconciling.waits_for(child):
                continue
            if child.lifecycle.is_retired and not child.running and not child.lifecycle.is_stopped:
                child.stop()
                self._leaving.setdefault(child, time.monotonic() + STOP_TIMEOUT)

    def _resize(self) -> None:
        """Add or remove executors as signals requested."""
        for change in self._signals.take_changes():
            if self._slots.resize(change):
                log.info("slots changed slots=%d", self._slots.total)
            else:
                log.warning("the last executor stays; to stop the worker send SIGTERM slots=%d", self._slots.total)

    def _may_spawn(self) -> bool:
        """Return whether an executor may be started now. More imports than CPUs would delay the first job."""
        if self._spawn_pause.is_on:
            return False
        if self._template is not None:
            return self._template.may_ask(is_worker_ready=self._client.is_connected)
        return self._client.is_connected or len(self._slots.children) < usable_cpus()

    def _spawn(self) -> None:
        options = self._options
        make_room_for(len(self._slots.children) + 1)
        setup = Setup(
            options.app,
            self._url,
            options.slots,
            options.logs_json,
            options.path,
            options.imports,
            options.max_memory,
        )
        try:
            if self._template is None:
                self._add(Child(setup, options.max_jobs))
            else:
                self._template.ask(setup)
        except OSError as error:
            if not self._client.is_connected:
                raise
            self._on_not_started(error)

    def _on_template(self, template: Template) -> None:
        try:
            if (child := template.receive(self._options.max_jobs)) is not None:
                self._add(child)
        except OSError as error:
            self._on_not_started(error)

    def _on_not_started(self, error: OSError) -> None:
        self._note_failed_start()
        if not self._shutdown.is_begun:
            log.error("executor not started; trying again in %.1f s: %s", self._spawn_pause.seconds, error)

    def _add(self, child: Child) -> None:
        child.lifecycle.set_quarantine(is_on=self._slots.lacks_quarantine)
        self._slots.children.append(child)
        self._starts.begin("executor", child.process.pid)
        self._selector.register(child.link, selectors.EVENT_READ, child)

    def _flush(self, child: Child) -> None:
        if child.link.flush() != child.link.is_clogged:
            self._toggle_clogged(child)

    def _toggle_clogged(self, child: Child) -> None:
        """Begin or stop waiting for an executor's socket to accept more frames."""
        link = child.link
        is_clogged = not link.is_clogged
        link.set_clogged(is_on=is_clogged)
        if link in self._selector.get_map():
            self._selector.modify(link, selectors.EVENT_READ | (selectors.EVENT_WRITE if is_clogged else 0), child)

    def _reap(self) -> None:
        """Reap the dead executors, and decide the outcomes of their jobs."""
        for child in list(self._slots.children):
            if (death := child.process.reap()) is not None:
                self._bury(child, death)
        pids = [child.process.pid for child in self._slots.children]
        if (template := self._template) is None:
            reap_orphans(pids)
            return
        if (death := template.reap()) is not None and not pids and not self._client.is_connected:
            self._fail(AppNotFound(f"The template died while it imported {self._options.app}: {death}."))
        if not template.is_asked:  # until it has answered, the new executor looks like an orphan
            reap_orphans(pids + template.pids, is_adopting=True)

    def _bury(self, child: Child, death: ExecutorExit) -> None:
        self._read_last(child)
        if child.link in self._selector.get_map():
            self._selector.unregister(child.link)
        self._leaving.pop(child, None)
        self._starts.end(child.process.pid)
        self._recall(child)  # jobs that it never started are not to blame
        child.close()
        held = list(child.running.values())
        for number in child.running:
            self._collector.end(number)
        runs = [child.run_of(number) for number in child.running]
        ended = self._slots.bury(child, death)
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
        if child.lifecycle.is_retired and not held:
            return
        if not child.lifecycle.is_refused:
            log.warning("executor died pid=%d cause=%s jobs=%s", child.process.pid, death, ids(held))
        if not child.lifecycle.is_ready and not self._client.is_connected:
            self._fail(AppNotFound(f"The executor died while it imported {self._options.app}: {death}."))
        if not held and not self._spawn_pause.is_on:  # several that die together are one failure
            self._note_failed_start()

    def _read_last(self, child: Child) -> None:
        """Read a dead executor's last frames, and finish the runs whose leftovers have died with it."""
        self._read(child, with_mirror=True)
        if child.lingering and child.verdicts is not None:
            child.lifecycle.retire()  # its death is not a failed start
        for number, outcome in list(child.lingering.items()):
            self._on_finished(child, number, outcome)
        self._marker.adopt(child)

    def _note_failed_start(self) -> None:
        """Wait before the next start. Give up if no executor works, so that a service manager can step in."""
        self._spawn_pause.begin()
        if self._shutdown.is_begun or any(child.lifecycle.is_ready for child in self._slots.children):
            return
        self._failed_starts += 1
        if self._failed_starts >= _MOST_FAILED_STARTS:
            self._fail(
                AppNotFound(
                    f"No executor is left for {self._options.app}, and {self._failed_starts} in a row have failed. "
                    "Fix the error that is logged above, then start the worker again."
                )
            )

    # Timers and shutdown

    def _look_at_the_clock(self, now: float) -> None:
        for child in self._slots.children:
            self._watchdog.condemn(child, now)
        self._canceller.wake(now)
        self._starts.warn(now)
        for child, deadline in self._leaving.items():
            if now >= deadline:
                child.process.kill()
                self._leaving[child] = now + STOP_TIMEOUT
        was_ending = self._shutdown.is_begun
        self._look_for_the_end(now)
        if self._shutdown.is_begun and not was_ending:
            self._client.withdraw()
            self._snapshots.hurry()
        self._snapshots.look(now, is_ending=self._shutdown.is_begun)

    def _look_for_the_end(self, now: float) -> None:
        if self._shutdown.heed_signals():
            log.info("stopping; running jobs have %.0f s to finish jobs=%d", self._options.grace, self._slots.held)
            self._hand_back_unstarted()
        if self._shutdown.is_begun:
            return
        if self._has_changed is not None and self._has_changed():
            log.info("a file changed; restarting when running jobs have finished jobs=%d", self._slots.held)
            self._shutdown.begin(grace=None, is_to_restart=True)
            self._hand_back_unstarted()
            running = [delivery for child in self._slots.children for delivery in child.running.values()]
            suggest_cancel(running, self._options.app, self._options.url)
        elif self._options.is_burst and now - self._quiet_since >= _BURST_SILENCE:
            self._quiet_since = now
            if self._client.is_drained():
                self._shutdown.begin(grace=None)

    def _hand_back_unstarted(self) -> None:
        """Requeue the jobs that no executor has started (guarantee P5, fair dispatch), and those that save."""
        for child in self._slots.children:
            self._recall(child)
            child.request_handover()
            self._flush(child)
        self._client.release(self._slots.release_suspects())

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        self._shutdown.begin(grace=0.0, is_to_restart=True)  # a change to a file may fix the error

    def _clean_up(self) -> None:
        """Kill the busy executors, requeue their jobs without using an attempt, and stop the idle ones gracefully."""
        busy = [child for child in self._slots.children if child.running]
        for child in busy:
            self._kill_busy(child)
        self._marker.serve()
        if self._activity is not None:
            self._activity.flush()
        held = self._slots.clear()
        if held:
            log.warning("requeued unfinished jobs=%s", ids(held))
        self._client.release(held)
        try:
            self._client.close(self._shutdown.timeout)
        finally:
            end_executors([child for child in self._slots.children if child not in busy])
            if self._template is not None:
                self._template.close()
            self._client.disconnect()
            self._selector.close()
            for child in self._slots.children:
                child.close()

    def _kill_busy(self, child: Child) -> None:
        """Kill an executor at the end of the grace period, and bury its jobs that have a start mark."""
        child.process.kill()
        child.process.reap(is_waiting=True)
        self._read_last(child)
        self._recall(child)
        for number, delivery in list(child.running.items()):
            run, is_cancelled = child.run_of(number), number in child.cancels.deadlines
            if has_start_mark(delivery.message):
                dead = bury_lost_run("The worker was stopped, and this job did not end within the grace period.", run)
                self._client.end(child.finish(number)[0], Cancelled(run) if is_cancelled else dead)
                continue
            self._client.interrupt(delivery, run)
            if CHECKPOINT in delivery.message.headers:
                self._warn_of_late_save(child, number)

    def _warn_of_late_save(self, child: Child, number: int) -> None:
        saved = self._collector.saved.get(number)
        age = "never in this run" if saved is None else f"{time.monotonic() - saved:.1f} s ago"
        log.warning("job was stopped before its next checkpoint job=%s saved=%s", ids([child.running[number]]), age)
