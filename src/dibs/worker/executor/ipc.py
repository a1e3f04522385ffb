"""An executor's connection to its supervisor: frames over a socket, and permits over a pipe.

Jobs may be sent ahead, but a job in this process's buffer cannot be recalled while a task holds the interpreter. Each
start therefore takes a permit from a pipe that the supervisor can also read. The supervisor recalls the unstarted
jobs by draining the pipe. A permit is one byte: the epoch of its frame. A recall begins a new epoch, so a recalled
frame never starts with the permit of a later frame.

A permit is written before its frame, so a thread that waits only for frames wakes once and can start. If the first of
the two woke it, it would wait on the same processor until the supervisor became idle.
"""

import math
import os
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import count, repeat
from time import monotonic

from dibs.outcome import Done, Outcome
from dibs.system.forks import at_fork
from dibs.system.identity import parent_pid
from dibs.system.parent import receive_descriptors
from dibs.system.permits import close, keep_private, poll_with_permits, take
from dibs.system.polling import poll_for
from dibs.system.processes import MemoryGauge
from dibs.system.sockets import send_socket
from dibs.text.logformat import one_line
from dibs.worker.executor.logs.outcome_writer import OutcomeWriter
from dibs.worker.frames import (
    CancelRuns,
    Finished,
    Frame,
    FrameReader,
    InterruptAtCheckpoint,
    Keep,
    LoginSocket,
    LogOutcome,
    Lost,
    OverMemory,
    Report,
    Returned,
    Revise,
    SaveAnswer,
    Setup,
    Start,
    StartAnswer,
    Starts,
    StepAnswer,
    Stop,
    Superseded,
    TimerStarted,
    Warned,
    pack,
)
from dibs.worker.report_mirror import Mirror

#: The maximum bytes per read from the socket.
_READ_BYTES = 64 * 1024
#: The most descriptors that come with one read.
_DESCRIPTORS = 16
#: Bound before a preloaded app can patch it with gevent.
_Socket = socket.socket
#: Seconds after a batch for which the following reports wait for the next one: two thirds of the prefetched work.
#: Each batch costs the supervisor and the server as much as a hundred short jobs.
HOLD_SECONDS = 0.014
#: If so many jobs have waited, they are so short that a large batch is worth more than a reserve of jobs.
AMPLE_JOBS = 64


class SupervisorLink:
    """Exchanges frames with the supervisor, for one reader at a time.

    If the supervisor is gone, the executor exits at once, because other workers already have its jobs.
    """

    def __init__(self, descriptor: int, permits: int) -> None:
        #: Held by the thread that waits for frames.
        self.reading = threading.Lock()
        self._sending = threading.Lock()
        self.connect(descriptor, permits)
        at_fork(after_in_child=self._close)

    def connect(self, descriptor: int, permits: int) -> None:
        """Begin on these channels. An executor calls this after its fork, which has closed the template's."""
        self._socket = _Socket(fileno=descriptor)
        self._socket.setblocking(True)  # whatever default timeout a preloaded app has set
        self._socket.set_inheritable(False)
        #: The supervisor's name.
        self.worker = f"{socket.gethostname()}:{parent_pid()}"
        self._inbox = FrameReader()
        self._outbox = Outbox(self._socket, self._sending)
        self._starts: deque[Start] = deque()
        #: See `Starts.may_hold`.
        self._may_hold = False
        #: Whether `take` has found no job since the last frame of jobs.
        self._is_dry = True
        #: Whether `AMPLE_JOBS` waited after that frame.
        self._is_ample = False
        #: The most outcomes in a batch. One that filled the window would leave the executor idle until the answer.
        self.largest_batch = math.inf
        #: The pipe from which permits are read, one at a time.
        self.permits = permits
        keep_private(permits)
        self._permit = b""
        self._kept: list[int] = []
        #: Whether any job has arrived.
        self._has_jobs = False
        #: The numbers of the runs whose jobs the broker has taken back.
        self.lost: frozenset[int] = frozenset()
        #: See `Scheme.is_lost_early`.
        self.is_lost_early = False
        #: See `Watch.has_ledger`.
        self.has_ledger = True
        #: The numbers of the runs that must be cancelled.
        self.cancelled: frozenset[int] = frozenset()
        #: See `CancelRuns.stopped`.
        self.stopped: frozenset[int] = frozenset()
        #: The answers that their runs have not taken yet, by run number.
        self.start_answers: dict[int, StartAnswer] = {}
        #: The serial number of the last stored save, by run number. Infinite if the run must wait no more.
        self.save_answers: dict[int, float] = {}
        #: The function that ends the wait of each step, by ticket.
        self.step_waits: dict[int, Callable[[], object]] = {}
        #: Reads the frames for a run that waits for one. An event loop replaces it, because that run may block it.
        self.poll_while_waiting: Callable[[], None] = self.poll
        #: Called on the thread that reads a `CancelRuns` frame.
        self.on_cancel: Callable[[], None] = _leave
        #: Called on the thread that reads one of these frames, which may be inside a signal handler.
        self.on_reconcile: Callable[[Revise | Superseded], None] = lambda _: None
        self.outcome_log = OutcomeWriter(self.send)
        self._frames = poll_for(descriptor)
        self._frames_and_permits = poll_with_permits(descriptor, permits)
        #: Whether the supervisor has sent `Stop`.
        self.is_stopped = False
        #: Whether it has sent `InterruptAtCheckpoint`.
        self.must_interrupt = False
        self._memory_limit: MemoryLimit | None = None
        #: The limit applies after the first job. Otherwise an app that is too large by itself would run nothing.
        self._has_finished = False
        self._is_over_memory = False

    def fileno(self) -> int:
        """Return the socket's descriptor, which is readable when frames have arrived."""
        return self._socket.fileno()

    def set_up(self) -> Setup:
        """Wait for the supervisor's first frame. The pipe for dumps and the mirror may precede it."""
        frames: list[Frame] = []
        while not frames:
            frames = [frame for frame in self._receive() if not isinstance(frame, Keep)]
        setup = frames[0]
        if not isinstance(setup, Setup):
            raise TypeError(f"The supervisor's first frame is a {type(setup).__name__}, not Setup.")
        if setup.max_memory is not None:
            self._memory_limit = MemoryLimit(setup.max_memory)
        if setup.has_mirror and self._kept:
            descriptor = self._kept.pop()
            with suppress(OSError):  # each report is then sent at once
                self._outbox.mirror = Mirror(descriptor)
            os.close(descriptor)
        return setup

    def take_dump_pipe(self) -> int | None:
        """Hand the pipe for dumps to the caller, if there is one. Call this before sending `Ready`."""
        return self._kept.pop() if self._kept else None

    def wait_for_descriptors(self, count: int) -> list[int]:
        """Wait until the supervisor has sent this many descriptors, and hand them to the caller."""
        while len(self._kept) < count:
            self._receive()
        taken, self._kept = self._kept[:count], self._kept[count:]
        return taken

    def wait(self, timeout: float | None = None) -> bool:
        """Wait for a frame, or for a permit for `take`. Return whether one arrived within `timeout` seconds."""
        with self.reading:
            if self.is_stopped or (self._permit and self._starts):
                return True  # another thread has read it since the caller checked
            # A frame that another thread has read may have its permit by now, although most such frames were
            # recalled.
            news = self._frames_and_permits if self._starts and not self._is_over_memory else self._frames
            ready = news.poll(None if timeout is None else timeout * 1000)
            for descriptor, _ in ready:
                if descriptor != self.permits:
                    self.read()
        return bool(ready)

    def poll(self) -> None:
        """Read any waiting frames, unless another thread is waiting for them or this is a forked child."""
        if self._socket.fileno() >= 0 and self.reading.acquire(blocking=False):
            try:
                while self.has_frames():
                    self.read()
            finally:
                self.reading.release()

    def has_frames(self) -> bool:
        """Return whether `read` would not block. The caller must hold `reading`."""
        return bool(self._frames.poll(0))

    def read(self) -> None:  # noqa: C901 -- one case per frame
        """Read and store the frames that have arrived."""
        for frame in self._receive():
            match frame:
                case Starts():
                    self._add(frame)
                case StartAnswer():
                    self.start_answers[frame.number] = frame
                case SaveAnswer(number=number, serial=serial):
                    self.save_answers[number] = max(serial or math.inf, self.save_answers.get(number, 0))
                case StepAnswer(ticket=ticket):
                    self.step_waits.pop(ticket, _leave)()
                case Stop():
                    self.is_stopped = True
                case InterruptAtCheckpoint():
                    self.must_interrupt = True
                case Lost(numbers=numbers):
                    self.lost = frozenset(numbers)
                case CancelRuns(numbers=numbers, stopped=stopped):
                    self.stopped, self.cancelled = frozenset(stopped), frozenset(numbers)
                    self.on_cancel()
                case LogOutcome():
                    self.outcome_log.add(frame)
                case Revise() | Superseded():
                    self.on_reconcile(frame)
                case Keep():
                    continue
                case _:
                    raise TypeError(f"The supervisor sent a {type(frame).__name__}.")

    def _add(self, batch: Starts) -> None:
        if batch.may_hold and self._is_dry:
            self._outbox.begin_batch()
        self._has_jobs, self._may_hold = True, batch.may_hold
        messages = batch.messages if batch.columns is None else batch.columns.messages()
        self._starts += map(Start, count(batch.first), repeat(batch.epoch), messages)
        self._is_dry, self._is_ample = False, len(self._starts) >= AMPLE_JOBS

    @property
    def has_backlog(self) -> bool:
        """Whether many short jobs have come, and some of them still wait here."""
        return self._may_hold and bool(self._starts)

    def take(self) -> Start | None:
        """Return the next job that may start now. If there is none yet, send the waiting reports and return None."""
        permit, starts = self._permit, self._starts
        if not permit and (self._memory_limit is None or not self._exceeds(self._memory_limit)):
            try:
                permit = take(self.permits, 1)
            except BlockingIOError:
                pass
            else:
                if not permit:
                    os._exit(0)
                self._permit = permit
        while permit and starts:
            start = starts.popleft()
            if start.epoch == permit[0]:
                self._permit = b""
                return start
        self._is_dry = True
        if (mirror := self._outbox.mirror) is not None and mirror.extent:
            self._outbox.send()
        return None  # there is no permit, or its frame has not arrived yet

    def finish(self, number: int, outcome: Outcome) -> None:
        """Report the outcome of a run: in a backlog with the next batch, and otherwise at once."""
        if self._memory_limit is not None:
            self._has_finished = True
            self._exceeds(self._memory_limit)  # first, so that the supervisor does not fill the slot again
        report: Report
        if self._may_hold and type(outcome) is Done and outcome.result and (run := outcome.run) and not outcome.note:
            report = Returned(number, run.started, run.ended, outcome.result, run.log or None)
        else:
            report = Finished(number, outcome)
        outbox = self._outbox
        if not self._may_hold:
            outbox.send(report)
            return
        outbox.outcomes = outcomes = outbox.outcomes + 1
        reserve = 1 if self._is_ample else 2 * outcomes  # the jobs that run while the broker answers the batch
        if len(self._starts) < reserve:
            self.poll()  # otherwise no batch could be larger than a frame of jobs, and so no claim could grow
        if len(self._starts) >= reserve and outcomes < self.largest_batch and self._may_hold:
            outbox.hold(report)
        else:
            outbox.begin_batch()
            outbox.send(report)

    def start_timer(self, began: TimerStarted) -> None:
        """Report that a run with a time limit begins."""
        if self.has_backlog:
            self._outbox.hold(began)
        else:
            self._outbox.send(began)

    def _exceeds(self, limit: MemoryLimit) -> bool:
        """Return whether this executor has exceeded its memory limit, and report that once."""
        if self._has_finished and not self._is_over_memory and (used := limit.exceeded_with()) is not None:
            self._is_over_memory = True
            self.send(OverMemory(used))
        return self._is_over_memory

    def send(self, *frames: Frame) -> None:
        """Send frames at once."""
        self._outbox.send(*frames)

    def send_login_socket(self, end: socket.socket) -> None:
        """Send the socket on which the supervisor asks for the broker's login."""
        with self._sending:
            send_socket(self._socket, end, parent_pid(), lambda shared: pack([LoginSocket(shared)]))

    def warn(self, text: str, *values: str) -> None:
        """Send a warning to the worker's log, unless this is a forked child."""
        if self._socket.fileno() >= 0:
            self.send(Warned(text, tuple(map(one_line, values))))

    def _receive(self) -> list[Frame]:
        descriptors: list[int] = []
        try:
            if self._has_jobs:  # all descriptors arrive before the first job, and `recv` is cheaper
                data = self._socket.recv(_READ_BYTES)
            else:
                data, descriptors = receive_descriptors(self._socket, _READ_BYTES, _DESCRIPTORS)
        except ConnectionError:
            data = b""
        self._kept += descriptors
        if not data:
            os._exit(0)
        return self._inbox.feed(data)

    def _close(self) -> None:
        """In a forked child, close the descriptors that would make the executor look alive to the supervisor."""
        if self._socket.fileno() < 0:  # this is a grandchild, in which these descriptor numbers may have been reused
            return
        self._socket.close()
        if (mirror := self._outbox.mirror) is not None:
            self._outbox.mirror = None
            mirror.close()
        close(self.permits)
        for descriptor in self._kept:
            os.close(descriptor)


def _leave() -> None:
    """Do nothing: no run has started yet, or a step waits no longer."""


class Outbox:
    """Sends frames in order, and the reports of a backlog in batches, if it has a `mirror`. Thread-safe."""

    def __init__(self, channel: socket.socket, lock: threading.Lock) -> None:
        self._socket = channel
        self._lock = lock
        #: Has the reports that wait.
        self.mirror: Mirror | None = None
        #: The runs that have finished since the last `send`. Threads may miscount, which only moves a batch.
        self.outcomes = 0
        self._hold_end = 0.0

    def begin_batch(self) -> None:
        """Let the next reports wait."""
        self._hold_end = monotonic() + HOLD_SECONDS

    def hold(self, report: Report) -> None:
        """Send a report with the next batch. The caller must call `send` before it waits for jobs."""
        with self._lock:
            if monotonic() < self._hold_end and self.mirror is not None and self.mirror.add(report):
                return
        self.begin_batch()
        self.send(report)

    def send(self, *frames: Frame) -> None:
        """Send the reports that wait, and then these frames."""
        try:
            with self._lock:
                self.outcomes = 0
                if self.mirror is not None and self.mirror.extent:
                    self._socket.sendall(pack((self.mirror.to_frame(), *frames)))
                    self.mirror.clear()
                elif frames:
                    self._socket.sendall(pack(frames))
        except ConnectionError:
            os._exit(0)


class MemoryLimit:
    """`--max-memory` for this process. A check costs one system call."""

    def __init__(self, megabytes: int) -> None:
        self._most_bytes = megabytes * 1_000_000
        self._gauge = MemoryGauge()

    def exceeded_with(self) -> int | None:
        """Return the bytes in use if they exceed the limit, else None."""
        used = self._gauge.read()
        return used if used > self._most_bytes else None
