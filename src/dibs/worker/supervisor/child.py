"""The supervisor's handle to one executor: its process, its socket and the jobs that it runs."""

from __future__ import annotations

import logging
import math
import os
import signal
import sys
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

from dibs.ledger.stack import StackFrame
from dibs.model.message import Delivery, now_ms
from dibs.outcome import Outcome, Run
from dibs.system import inspection, permits
from dibs.system.children import OUTLIVING_OPTION, ProcessGroup, allow_descriptors
from dibs.system.forking import adopt
from dibs.system.parent import receive_descriptors
from dibs.system.processes import find_group, resident_bytes
from dibs.system.sockets import connected_pair, open_sent
from dibs.text.logformat import one_line
from dibs.worker.frames import (
    CancelRuns,
    Frame,
    FrameReader,
    Keep,
    Lost,
    Setup,
    Start,
    Stop,
    TimerStarted,
    append,
    pack,
)
from dibs.worker.supervisor.logins import LoginLine
from dibs.worker.supervisor.prefetch import PrefetchWindow

log = logging.getLogger("dibs.worker")

#: An executor gets no more prefetched jobs once the bodies of its jobs have this many bytes.
_AHEAD_BYTES = 8 * 1024 * 1024
#: The maximum bytes per read from the socket.
_READ_BYTES = 64 * 1024
#: Seconds between two signals to an executor that must read its cancel requests.
_WAKE_INTERVAL = 1.0
#: The supervisor's descriptors for one executor: two sockets, and the pipes of permits, dumps and its `ProcessGroup`.
_DESCRIPTORS_PER_EXECUTOR = 7
#: Descriptors for the broker, probes and executors that are being replaced.
_SPARE_DESCRIPTORS = 256
#: Exit statuses from here on are the codes of crashes on Windows, which are known in hexadecimal.
_FIRST_CRASH_STATUS = 0x8000_0000
_BACKGROUND_KILLED = (
    f"background process killed with its executor; to keep it, pass {OUTLIVING_OPTION} pid=%d program=%s executor=%d"
)


def make_room_for(executors: int) -> None:
    """Raise the limit of open files if it is too low. The usual 1,024 are too few for a large machine."""
    allow_descriptors(executors * _DESCRIPTORS_PER_EXECUTOR + _SPARE_DESCRIPTORS)


class Channels:
    """The socket and the pipe of permits between the supervisor and one executor."""

    def __init__(self) -> None:
        self.socket, self.theirs = connected_pair()
        self.socket.setblocking(False)
        self.permits, self.permit_writer = permits.open_permits()

    def close(self) -> None:
        """Close all ends."""
        self.socket.close()
        self.theirs.close()
        permits.close(self.permits)
        permits.close(self.permit_writer)


class Child:
    """One executor process. Other modules read its fields, but change them only through its methods.

    Sending never blocks: frames that the socket does not accept wait in an outbox.

    Args:
        forked: the channels and the pid of an executor that the template has forked. Otherwise a program is started.
        is_template: start the template, which takes no jobs.
    """

    def __init__(
        self,
        setup: Setup,
        max_jobs: int | None = None,
        *,
        forked: tuple[Channels, int] | None = None,
        is_template: bool = False,
    ) -> None:
        self._channels = channels = forked[0] if forked else Channels()
        self._socket, self._permits, self._permit_writer = channels.socket, channels.permits, channels.permit_writer
        try:
            self._group = adopt(forked[1]) if forked else _start(channels, is_template=is_template)
        except OSError:
            channels.close()
            raise
        channels.theirs.close()
        self._inbox = FrameReader()
        self._outbox = bytearray()
        #: Whether the supervisor is waiting for the socket to become writable.
        self.is_clogged = False
        #: Its deliveries by run number, in the order in which it starts them.
        self.running: dict[int, Delivery] = {}
        #: When each of these was assigned, in ms since 1970.
        self.since: dict[int, int] = {}
        #: The runs that must be cancelled, each with the deadline by which it must have ended.
        self.cancelled: dict[int, float] = {}
        self._wake_at = 0.0
        #: When it was started, in ms since 1970.
        self.started = now_ms()
        self._epoch = 0
        #: The number of jobs in the outbox whose permits have not been sent.
        self._unpermitted = 0
        #: How many jobs it may hold.
        self.window = PrefetchWindow(setup.slots)
        self._slots = setup.slots
        #: The total size of the bodies that it holds.
        self._body_bytes = 0
        self._is_killed = False
        self.is_ready = False
        #: Whether it has closed its end of the socket.
        self.is_silent = False
        #: Whether it reported that it could not import the app.
        self.is_refused = False
        #: Whether it is reserved for suspects. It then runs one at a time, and no other jobs.
        self.is_quarantine = False
        #: Whether it is retired: it gets no more jobs, and is stopped when its current jobs have ended.
        self.is_retired = False
        #: Whether `Stop` was sent to it.
        self.is_stopped = False
        #: The reason why it must be replaced, or "" if there is none.
        self.worn_by = ""
        #: The number of jobs that it has finished.
        self.finished = 0
        self._max_jobs = max_jobs
        self._unseen = 0
        #: Its runs that have a time limit, each with the deadline by which it must have ended or been reported as
        #: overdue.
        self.limited: dict[int, tuple[float, TimerStarted]] = {}
        self._next_deadline = math.inf
        #: The runs that ignore their time limit.
        self.overdue: set[int] = set()
        #: The outcomes of runs that wait for their leftovers.
        self.lingering: dict[int, Outcome] = {}
        #: The outcomes of its runs, if the supervisor itself killed it.
        self.verdicts: dict[int, Outcome] | None = None
        #: The stacks of the runs that ignore their time limit. Empty while a stack is unknown.
        self.stacks: dict[int, list[StackFrame]] = {}
        #: Set before it is ready, if its app supplies the broker's login.
        self.login_line: LoginLine | None = None
        self._received: list[int] = []
        self._dumps: int | None = None
        self._set_up(setup, is_template=is_template)

    def become_executor(self, setup: Setup, max_jobs: int | None) -> None:
        """Turn a template that does not fork into an executor."""
        self._max_jobs = max_jobs
        self._set_up(setup, is_template=False)

    def _set_up(self, setup: Setup, *, is_template: bool) -> None:
        if inspection.CAN_DUMP and not is_template:
            self._send_dump_pipe()
        self.post(setup)
        self.flush()

    def _send_dump_pipe(self) -> None:
        with suppress(OSError):  # it has died, or descriptors are short; it works without dumps
            self._dumps, theirs = inspection.open_dump_pipe()
            try:
                self._group.send_descriptors(self._socket, pack((Keep(),)), [theirs])
            finally:
                os.close(theirs)

    @property
    def pid(self) -> int:
        """Its process id, which is also the id of its session and process group."""
        return self._group.pid

    def fileno(self) -> int:
        """Return the socket's descriptor."""
        return self._socket.fileno()

    @property
    def room(self) -> int:
        """How many more jobs it may hold."""
        most = self.window.size if self._body_bytes < _AHEAD_BYTES else self._slots
        if self._max_jobs is not None:
            most = min(most, self._max_jobs - self.finished)
        return max(0, most - len(self.running))

    def mark_ready(self) -> None:
        """Record that it has imported the app and run its start hooks."""
        self.is_ready = True

    def accept_login_socket(self, shared: bytes) -> None:
        """Open the socket that came with a `LoginSocket`."""
        self.login_line = LoginLine(open_sent(shared, self._received))

    def mark_refused(self) -> None:
        """Record that it could not import the app."""
        self.is_refused = True

    def set_quarantine(self, *, is_on: bool) -> None:
        """Reserve it for suspects, or end the reservation."""
        self.is_quarantine = is_on

    def wear_out(self, cause: str) -> None:
        """Ask for a replacement. It keeps working until the replacement is ready."""
        if not self.worn_by and not self.is_retired:
            self.worn_by = cause
            log.info("executor will be replaced pid=%d cause=%s", self.pid, cause)

    def retire_at_limit(self, cause: str) -> None:
        """Ask for a replacement, and accept no more jobs."""
        self.wear_out(cause)
        self.retire()

    def _check_job_limit(self, max_jobs: int) -> None:
        """Retire when `--max-jobs` leaves a slot empty.

        Not before a job has ended: with fewer jobs than slots, each successor would be replaced at once.
        """
        if self.finished and self.finished + len(self.running) >= max_jobs and len(self.running) < self._slots:
            self.retire_at_limit(f"{max_jobs} jobs")

    def retire(self) -> None:
        """Accept no more jobs."""
        self.is_retired = True

    def start_timer(self, began: TimerStarted, deadline: float) -> None:
        """Record the time by which a run with a time limit must have ended or been reported as overdue."""
        if began.number in self.running:
            self.limited[began.number] = deadline, began
            self._next_deadline = min(self._next_deadline, deadline)

    def next_deadline(self, now: float) -> float:
        """Return a time before which no deadline in `limited` passes, apart from those of overdue runs.

        The runs are searched only when that time has come, because there may be thousands.
        """
        if now >= self._next_deadline:
            deadlines = (deadline for number, (deadline, _) in self.limited.items() if number not in self.overdue)
            self._next_deadline = min(deadlines, default=math.inf)
        return self._next_deadline

    def mark_overdue(self, number: int) -> None:
        """Record that a run ignores its time limit, and accept no more jobs."""
        self.overdue.add(number)
        self.retire()

    def mark_lingering(self, number: int, outcome: Outcome) -> None:
        """Record the outcome of a run whose threads or processes are still running."""
        self.lingering[number] = outcome

    def kill_with(self, verdicts: dict[int, Outcome]) -> None:
        """Kill it, with these outcomes for the runs that are at fault."""
        self.verdicts = verdicts
        self.kill()

    def take_all(self) -> dict[int, Delivery]:
        """Remove and return the jobs of a dead executor."""
        held, self.running = self.running, {}
        return held

    def update_clogged(self) -> bool:
        """Set `is_clogged` after a flush, and return whether it changed."""
        was_clogged, self.is_clogged = self.is_clogged, bool(self._outbox)
        return was_clogged != self.is_clogged

    def post(self, *frames: Frame) -> None:
        """Put frames into the outbox; `flush` sends them."""
        for frame in frames:
            append(self._outbox, frame)

    def start(self, numbers: Iterator[int], *deliveries: Delivery) -> None:
        """Assign deliveries, which the executor runs when slots are free. Each takes the next of the numbers."""
        running, since, now = self.running, self.since, now_ms()
        if len(running) < self._slots:
            self.window.begin(time.monotonic())
        for delivery in deliveries:
            number, message = next(numbers), delivery.message
            running[number], since[number] = delivery, now
            self._body_bytes += len(message.body)
            append(self._outbox, Start(number, self._epoch, message))
        self._unpermitted += len(deliveries)
        if self._max_jobs is not None:
            self._check_job_limit(self._max_jobs)

    def finish(self, number: int) -> Delivery:
        """Remove and return the delivery of a finished run. The caller must call `advance` afterwards."""
        delivery = self.running.pop(number)
        del self.since[number]
        self._body_bytes -= len(delivery.message.body)
        self.finished += 1
        self._unseen += 1
        if self.limited:
            self.limited.pop(number, None)
            self.overdue.discard(number)
            self.stacks.pop(number, None)
        if self.cancelled:
            self.cancelled.pop(number, None)
        if self.lingering:
            self.lingering.pop(number, None)
        if self._max_jobs is not None:
            self._check_job_limit(self._max_jobs)
        return delivery

    def advance(self) -> bool:
        """Update the prefetch window with the runs that have ended since the last call. Return whether any have."""
        if not self._unseen:
            return False
        self.window.advance(time.monotonic(), self._unseen)
        self._unseen = 0
        return True

    def run_of(self, number: int) -> Run:
        """Return the record of a run that ends now, with the times that the supervisor observed."""
        return Run(self.since[number], now_ms())

    @property
    def unstarted(self) -> set[int]:
        """The runs beyond its slots, which have not started and are not about to."""
        return set(list(self.running)[self._slots :])

    def cancel(self, numbers: Collection[int], deadline: float) -> None:
        """Cancel these runs. They must have ended by `deadline`."""
        self.cancelled |= dict.fromkeys(numbers, deadline)
        self.post(CancelRuns(list(self.cancelled)))
        self._wake_at = 0.0

    @property
    def wake_at(self) -> float:
        """The time of the next signal to read cancel requests. Infinite while the outbox has unsent frames."""
        return math.inf if self._outbox else self._wake_at

    def wake(self, now: float) -> None:
        """Signal it if that is due, because all its threads may be running functions.

        The signal is repeated, since one may arrive when the executor cannot read.
        """
        if now >= self.wake_at:
            self._wake_at = now + _WAKE_INTERVAL
            self._group.wake()

    def ask_for_stacks(self) -> None:
        """Make it send `Stacks`, which it can do only while it runs Python code."""
        inspection.ask(self.pid)

    def ask_for_dump(self) -> None:
        """Make it write the stacks of its threads for `read_dump`, if the system can. Older dumps are discarded."""
        if self._dumps is not None:
            self.read_dump()
            inspection.ask_for_dump(self.pid)

    def read_dump(self) -> bytes:
        """Return the part of a dump that has arrived since the last call."""
        with suppress(BlockingIOError):
            if self._dumps is not None:
                return os.read(self._dumps, _READ_BYTES)
        return b""

    def keep_stack(self, number: int, frames: list[StackFrame]) -> None:
        """Record where a run stands that ignores its time limit."""
        self.stacks[number] = frames

    def tell_lost(self, receipts: Collection[object]) -> None:
        """Notify it of the jobs that the broker has taken back, given their receipts."""
        self.post(Lost([number for number, held in self.running.items() if held.receipt in receipts]))

    def recall(self) -> list[Delivery]:
        """Take back the jobs that it has not started."""
        try:
            count = len(permits.take(self._permits, 4096)) + self._unpermitted
        except BlockingIOError:
            count = self._unpermitted
        self._unpermitted = 0
        self._epoch = (self._epoch + 1) % 256
        self.window.fall_back()
        numbers = list(self.running)[len(self.running) - count :]
        recalled = [self.running.pop(number) for number in numbers]
        for number in numbers:
            del self.since[number]
            self.cancelled.pop(number, None)
        self._body_bytes -= sum(len(delivery.message.body) for delivery in recalled)
        return recalled

    def keep_open(self, descriptors: Sequence[int]) -> None:
        """Pass it descriptors that it must keep open until it exits. Call this before the first `start`."""
        with suppress(ConnectionError):  # it died, which is handled when it is reaped
            self._group.send_descriptors(self._socket, pack((Keep(),)), descriptors)

    def flush(self) -> None:
        """Send the permits, then as much of the outbox as the socket accepts."""
        if self._unpermitted:
            permits.give(self._permit_writer, bytes((self._epoch,)) * self._unpermitted)
            self._unpermitted = 0
        while self._outbox:
            try:
                sent = self._socket.send(self._outbox)
            except BlockingIOError:
                return
            except ConnectionError:
                self._outbox.clear()  # it died; its jobs are handled when it is reaped
                return
            del self._outbox[:sent]

    def read(self) -> list[Frame]:
        """Return the frames that have arrived. Set `is_silent` if the executor has closed its socket.

        Raises:
            msgspec.DecodeError: the bytes are not frames, because a task wrote to a descriptor that it does not own.
        """
        frames: list[Frame] = []
        while not self.is_silent:
            try:
                if self.is_ready:
                    data = self._socket.recv(_READ_BYTES)
                else:
                    data, descriptors = receive_descriptors(self._socket, _READ_BYTES, 1)
                    self._received += descriptors
            except BlockingIOError:
                break
            except ConnectionError:
                data = b""
            self.is_silent = not data
            frames += self._inbox.feed(data)
            if len(data) < _READ_BYTES:
                break  # drained; reading until `BlockingIOError` would cost more than another turn
        return frames

    def stop(self) -> None:
        """Ask it to run its stop hooks and exit."""
        self.is_stopped = True
        self.post(Stop())
        self.flush()

    def kill(self) -> None:
        """Kill it, and all processes that its jobs started in its process group."""
        others = {} if self._is_killed else find_group(self.pid)
        self._is_killed = True
        if not self._group.kill():
            return
        for pid, member in others.items():
            log.warning(
                _BACKGROUND_KILLED,
                pid,
                one_line(member.program),
                self.pid,
            )

    def reap(self, *, is_waiting: bool = False) -> ExecutorExit | None:
        """Return how it exited, or None if it is alive. Its process group is killed before it is reaped.

        The pid of a zombie cannot be reused, so the kill cannot hit an unrelated process group.
        """
        if not self._group.has_exited(is_waiting=is_waiting):
            return None
        self.kill()
        return ExecutorExit(*self._group.reap())

    @property
    def memory_bytes(self) -> int:
        """Its current memory use (RSS), or 0 if the system does not report it."""
        return resident_bytes(self.pid)

    def close(self) -> None:
        """Close the socket and the pipes, which kills any process that is left in the group."""
        self._channels.close()
        self._group.close()
        if self.login_line is not None:
            self.login_line.close()
        if self._dumps is not None:
            os.close(self._dumps)


def _start(channels: Channels, *, is_template: bool) -> ProcessGroup:
    # -P: a user's file with the name of a standard module must not shadow that module during the start.
    command = [sys.executable, "-P", "-m", "dibs.worker.main", str(channels.theirs.fileno()), str(channels.permits)]
    return ProcessGroup(command + ["template"] * is_template, [channels.theirs, channels.permits])


class ExecutorExit:
    """How an executor ended."""

    def __init__(self, code: int, peak_bytes: int) -> None:
        #: The exit status, or the negated signal number if a signal ended it.
        self.code = code
        #: Its peak memory use.
        self.peak_bytes = peak_bytes

    def __str__(self) -> str:
        """Describe the cause of the exit, for display."""
        memory = f"peak memory {self.peak_bytes / 1048576:.0f} MiB"
        if self.code >= _FIRST_CRASH_STATUS:
            return f"exit status 0x{self.code:X}, {memory}"
        if self.code >= 0:
            return f"exit status {self.code}, {memory}"
        return f"signal {-self.code} ({_signal_name(-self.code)}), {memory}"


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return "unknown"
