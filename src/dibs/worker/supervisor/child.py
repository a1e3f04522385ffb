"""The supervisor's handle to one executor: its process, its socket and the jobs that it runs."""

from __future__ import annotations

import logging
import math
import os
import signal
import socket
import sys
import time
from collections.abc import Collection, Sequence
from contextlib import suppress

from dibs.model.message import Delivery, now_ms
from dibs.outcome import Outcome, Run
from dibs.system.children import ProcessGroup, allow_descriptors, send_descriptors
from dibs.system.polling import open_pipe
from dibs.system.processes import find_group, resident_bytes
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
from dibs.worker.supervisor.prefetch import PrefetchWindow

log = logging.getLogger("dibs.worker")

#: What the jobs of an executor may weigh before it gets no more ahead.
_AHEAD_BYTES = 8 * 1024 * 1024
#: Bytes asked of the socket at a time.
_READ_BYTES = 64 * 1024
#: Seconds between two signals to an executor that has to read what is to be ended.
_WAKE_INTERVAL = 1.0
#: The supervisor's descriptors for one executor: a socket, the pipe of permits and the pipe of its `ProcessGroup`.
_DESCRIPTORS_PER_EXECUTOR = 5
#: Descriptors for the broker, probes and executors that are being replaced.
_SPARE_DESCRIPTORS = 256


def make_room_for(executors: int) -> None:
    """Raise the limit of open files if it is too low. The usual 1,024 are too few for a large machine."""
    allow_descriptors(executors * _DESCRIPTORS_PER_EXECUTOR + _SPARE_DESCRIPTORS)


class Child:
    """One executor process. Other modules read its fields, but change them only through its methods.

    Sending never blocks: frames that the socket does not accept wait in an outbox.
    """

    def __init__(self, setup: Setup, max_jobs: int | None = None) -> None:
        self._socket, theirs = socket.socketpair()
        self._socket.setblocking(False)
        self._permits, self._permit_writer = open_pipe()
        inherited = [theirs.fileno(), self._permits]
        try:
            # -P: a user's file with the name of a standard module must not shadow that module during the start.
            command = [sys.executable, "-P", "-m", "dibs.worker.main", *map(str, inherited)]
            self._group = ProcessGroup(command, inherited)
        except OSError:
            self._close_channels()
            raise
        finally:
            theirs.close()
        self._inbox = FrameReader()
        self._outbox = bytearray()
        #: The supervisor waits until the socket takes more.
        self.is_clogged = False
        #: What it has, by the number of the run, in the order in which it starts them.
        self.running: dict[int, Delivery] = {}
        #: When it got each of them, in ms since 1970.
        self.since: dict[int, int] = {}
        #: Those of them that are to be ended, each with the time at which it must have ended.
        self.cancelled: dict[int, float] = {}
        self._wake_at = 0.0
        #: When it was started, in ms since 1970.
        self.started = now_ms()
        self._epoch = 0
        #: Jobs in the outbox whose permits were not sent.
        self._unpermitted = 0
        #: How much it may have.
        self.window = PrefetchWindow(setup.slots)
        self._slots = setup.slots
        #: What the bodies that it has weigh.
        self._body_bytes = 0
        self._is_killed = False
        self.is_ready = False
        #: Its end of the socket is closed.
        self.is_silent = False
        #: It could not import the app, and said so.
        self.is_refused = False
        #: It is kept for suspects: it runs one at a time and nothing else.
        self.is_quarantine = False
        #: It gets nothing more, and is told to end when what it runs has ended.
        self.is_retired = False
        #: It was told to end.
        self.is_stopped = False
        #: Why another one is to take its place; empty: it is as good as new.
        self.worn_by = ""
        #: How many jobs ended in it.
        self.finished = 0
        self._max_jobs = max_jobs
        self._unseen = 0
        #: Its runs that have a time limit, each with the time at which it must have ended or been told of.
        self.limited: dict[int, tuple[float, TimerStarted]] = {}
        #: Those of them that ignore that their time is over.
        self.overdue: set[int] = set()
        #: The outcomes of runs that wait for their leftovers.
        self.lingering: dict[int, Outcome] = {}
        #: What becomes of what it runs, where the supervisor itself killed it.
        self.verdicts: dict[int, Outcome] | None = None
        self.post(setup)
        self.flush()

    @property
    def pid(self) -> int:
        """Its process id, and that of its session and process group."""
        return self._group.pid

    def fileno(self) -> int:
        """The socket's descriptor."""
        return self._socket.fileno()

    @property
    def room(self) -> int:
        """How many more jobs it may have."""
        most = self.window.size if self._body_bytes < _AHEAD_BYTES else self._slots
        if self._max_jobs is not None:
            most = min(most, self._max_jobs - self.finished)
        return max(0, most - len(self.running))

    def mark_ready(self) -> None:
        """Record that it has imported the app and run its start hooks."""
        self.is_ready = True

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
        """Set `is_clogged` after a flush, and tell whether it changed."""
        was_clogged, self.is_clogged = self.is_clogged, bool(self._outbox)
        return was_clogged != self.is_clogged

    def post(self, *frames: Frame) -> None:
        """Put frames into the outbox; `flush` sends them."""
        for frame in frames:
            append(self._outbox, frame)

    def start(self, number: int, delivery: Delivery) -> None:
        """Have it run a delivery when a slot is free."""
        if len(self.running) < self._slots:
            self.window.begin(time.monotonic())
        self.running[number] = delivery
        self.since[number] = now_ms()
        self._body_bytes += len(delivery.message.body)
        append(self._outbox, Start(number, self._epoch, delivery.message))
        self._unpermitted += 1
        if self._max_jobs is not None:
            self._check_job_limit(self._max_jobs)

    def finish(self, number: int) -> Delivery:
        """Return the delivery of a run that ended; `advance` is to follow."""
        delivery = self.running.pop(number)
        del self.since[number]
        self._body_bytes -= len(delivery.message.body)
        self.finished += 1
        self._unseen += 1
        if self.limited:
            self.limited.pop(number, None)
            self.overdue.discard(number)
        if self.cancelled:
            self.cancelled.pop(number, None)
        if self.lingering:
            self.lingering.pop(number, None)
        if self._max_jobs is not None:
            self._check_job_limit(self._max_jobs)
        return delivery

    def advance(self) -> bool:
        """See how much may be held ahead, by the runs that have ended since the last call; tell whether any has."""
        if not self._unseen:
            return False
        self.window.advance(time.monotonic(), self._unseen)
        self._unseen = 0
        return True

    def run_of(self, number: int) -> Run:
        """Return the record of a run that ends here and now, as far as it is seen from outside."""
        return Run(self.since[number], now_ms())

    @property
    def unstarted(self) -> set[int]:
        """What it has beyond its slots: that is not begun, nor about to be."""
        return set(list(self.running)[self._slots :])

    def cancel(self, numbers: Collection[int], deadline: float) -> None:
        """Have these runs ended, until then."""
        self.cancelled |= dict.fromkeys(numbers, deadline)
        self.post(CancelRuns(list(self.cancelled)))
        self._wake_at = 0.0

    @property
    def wake_at(self) -> float:
        """When it is to be woken next so that it reads what is to be ended; never while that waits to be sent."""
        return math.inf if self._outbox else self._wake_at

    def wake(self, now: float) -> None:
        """Wake it if it is time to: it may run functions on all threads. One signal may come where it can't read."""
        if now >= self.wake_at:
            self._wake_at = now + _WAKE_INTERVAL
            self._group.wake()

    def tell_lost(self, receipts: Collection[object]) -> None:
        """Tell it which of its jobs the broker has taken back, by their receipts."""
        self.post(Lost([number for number, held in self.running.items() if held.receipt in receipts]))

    def recall(self) -> list[Delivery]:
        """Take back what it has not started."""
        try:
            count = len(os.read(self._permits, 4096)) + self._unpermitted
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
        """Hand descriptors over that it is to hold open while it lives. Call before the first `start`."""
        with suppress(BrokenPipeError, ConnectionResetError):  # it died; whoever reaps it sees to the rest
            send_descriptors(self._socket, pack((Keep(),)), descriptors)

    def flush(self) -> None:
        """Send the permits, then as much of the outbox as the socket takes."""
        if self._unpermitted:
            os.write(self._permit_writer, bytes((self._epoch,)) * self._unpermitted)
            self._unpermitted = 0
        while self._outbox:
            try:
                sent = self._socket.send(self._outbox)
            except BlockingIOError:
                return
            except (BrokenPipeError, ConnectionResetError):
                self._outbox.clear()  # it died; whoever reaps it sees to its jobs
                return
            del self._outbox[:sent]

    def read(self) -> list[Frame]:
        """Return the frames that have come; where there are none, sees whether there will be more.

        Raises:
            msgspec.DecodeError: the bytes are no frames: a task wrote to a descriptor that was not its own.
        """
        frames: list[Frame] = []
        while not self.is_silent:
            try:
                data = self._socket.recv(_READ_BYTES)
            except BlockingIOError:
                break
            except ConnectionResetError:
                data = b""
            self.is_silent = not data
            frames += self._inbox.feed(data)
            if len(data) < _READ_BYTES:
                break  # that was all; to be told so by an exception costs more than the next turn
        return frames

    def stop(self) -> None:
        """Ask it to run its stop hooks and end."""
        self.is_stopped = True
        self.post(Stop())
        self.flush()

    def kill(self) -> None:
        """Kill it and all that its jobs started in its process group."""
        others = {} if self._is_killed else find_group(self.pid)
        self._is_killed = True
        if not self._group.kill():
            return
        for pid, member in others.items():
            log.warning(
                "background process killed with its executor; to keep it, pass start_new_session=True "
                "pid=%d program=%s executor=%d",
                pid,
                one_line(member.program),
                self.pid,
            )

    def reap(self, *, is_waiting: bool = False) -> ExecutorExit | None:
        """Return how it died, or None if it lives. Its process group is killed before it is reaped.

        While it is a zombie its number can't be given to a stranger, so the kill hits only its own.
        """
        if not self._group.has_exited(is_waiting=is_waiting):
            return None
        self.kill()
        return ExecutorExit(*self._group.reap())

    @property
    def memory_bytes(self) -> int:
        """How much memory it has in use now (RSS); 0 where the system does not tell."""
        return resident_bytes(self.pid)

    def close(self) -> None:
        """Close the socket and the pipes, which kills any process that is left in the group."""
        self._close_channels()
        self._group.close()

    def _close_channels(self) -> None:
        self._socket.close()
        os.close(self._permits)
        os.close(self._permit_writer)


class ExecutorExit:
    """How an executor ended."""

    def __init__(self, code: int, peak_bytes: int) -> None:
        #: Exit status; the negative signal number where a signal ended it.
        self.code = code
        #: Most memory that it had in use.
        self.peak_bytes = peak_bytes

    def __str__(self) -> str:
        """Tell the cause of death, for people."""
        memory = f"peak memory {self.peak_bytes / 1048576:.0f} MiB"
        if self.code >= 0:
            return f"exit status {self.code}, {memory}"
        return f"signal {-self.code} ({_signal_name(-self.code)}), {memory}"


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return "unknown"
