"""The supervisor's handle to one executor: the jobs that it holds, and its parts.

The parts are its process (`executor_process.py`), its connection (`link.py`), its stage (`lifecycle.py`), and the
time limits and cancel requests of its runs (`deadlines.py`).
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from dibs.model.checkpoints import with_checkpoint
from dibs.model.headers import CHECKPOINT
from dibs.model.message import Delivery, Message, now_ms
from dibs.model.starts import with_start_mark
from dibs.outcome import Outcome, Run
from dibs.system import inspection
from dibs.worker.frames import HandOver, Lost, Setup, Stop
from dibs.worker.supervisor.deadlines import Cancels, TimeLimits
from dibs.worker.supervisor.executor_process import ExecutorProcess
from dibs.worker.supervisor.lifecycle import Lifecycle
from dibs.worker.supervisor.link import Channels, Link
from dibs.worker.supervisor.prefetch import PrefetchWindow

#: An executor gets no more prefetched jobs once the bodies of its jobs have this many bytes.
_AHEAD_BYTES = 8 * 1024 * 1024


class Child:
    """One executor. Other modules read its fields and those of its parts, but change them only through methods.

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
        channels, pid = forked or (Channels(), None)
        self.process = ExecutorProcess(channels, pid, is_template=is_template)
        self.link = Link(channels)
        self.lifecycle = Lifecycle(self.process.pid)
        self.time_limits = TimeLimits()
        self.cancels = Cancels(self.link, self.process.wake)
        #: Its deliveries by run number, in the order in which it starts them.
        self.running: dict[int, Delivery] = {}
        #: When each of these was assigned, in ms since 1970.
        self.since: dict[int, int] = {}
        #: How many jobs it may hold.
        self.window = PrefetchWindow(setup.slots)
        self.slots = setup.slots
        #: The total size of the bodies that it holds.
        self._body_bytes = 0
        #: The number of jobs that it has finished.
        self.finished = 0
        self._max_jobs = max_jobs
        self._unseen = 0
        #: The outcomes of runs that wait for their leftovers.
        self.lingering: dict[int, Outcome] = {}
        #: The outcomes of its runs, if the supervisor itself killed it.
        self.verdicts: dict[int, Outcome] | None = None
        self._set_up(setup, is_template=is_template)

    def become_executor(self, setup: Setup, max_jobs: int | None) -> None:
        """Turn a template that does not fork into an executor."""
        self._max_jobs = max_jobs
        self._set_up(setup, is_template=False)

    def _set_up(self, setup: Setup, *, is_template: bool) -> None:
        if inspection.CAN_DUMP and not is_template:
            self.process.send_dump_pipe()
        self.link.post(setup)
        self.link.flush()

    @property
    def room(self) -> int:
        """How many more jobs it may hold."""
        most = self.window.size if self._body_bytes < _AHEAD_BYTES else self.slots
        if self._max_jobs is not None:
            most = min(most, self._max_jobs - self.finished)
        return max(0, most - len(self.running))

    def start(self, numbers: Iterator[int], *deliveries: Delivery) -> None:
        """Assign deliveries, which the executor runs when slots are free. Each takes the next of the numbers."""
        running, since, now = self.running, self.since, now_ms()
        if len(running) < self.slots:
            self.window.begin(time.monotonic())
        messages: dict[int, Message] = {}
        for delivery in deliveries:
            number, message = next(numbers), delivery.message
            running[number], since[number] = delivery, now
            self._body_bytes += len(message.body)
            messages[number] = message
        self.link.post_starts(messages)
        if self._max_jobs is not None:
            self._check_job_limit(self._max_jobs)

    def finish(self, number: int) -> Delivery:
        """Remove and return the delivery of a finished run. The caller must call `advance` afterwards."""
        delivery = self.running.pop(number)
        del self.since[number]
        self._body_bytes -= len(delivery.message.body)
        self.finished += 1
        self._unseen += 1
        if self.time_limits.deadlines:
            self.time_limits.end(number)
        if self.cancels.deadlines:
            self.cancels.end(number)
        if self.lingering:
            self.lingering.pop(number, None)
        if self._max_jobs is not None:
            self._check_job_limit(self._max_jobs)
        return delivery

    def _check_job_limit(self, max_jobs: int) -> None:
        """Retire when `--max-jobs` leaves a slot empty.

        Not before a job has ended: with fewer jobs than slots, each successor would be replaced at once.
        """
        if self.finished and self.finished + len(self.running) >= max_jobs and len(self.running) < self.slots:
            self.lifecycle.retire_at_limit(f"{max_jobs} jobs")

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
        return set(list(self.running)[self.slots :])

    def mark_lingering(self, number: int, outcome: Outcome) -> None:
        """Record the outcome of a run whose threads or processes are still running."""
        self.lingering[number] = outcome

    def keep_checkpoint(self, number: int, header: str) -> Delivery:
        """Give a run's delivery newer checkpoints, so that every outcome has them, and return it."""
        held = self.running[number]
        self.running[number] = held = replace(held, message=with_checkpoint(held.message, header))
        return held

    def keep_start_mark(self, number: int) -> None:
        """Give a run's delivery the start mark that the broker has, so that the job is buried if the run is lost."""
        held = self.running[number]
        self.running[number] = replace(held, message=with_start_mark(held.message))

    def request_handover(self) -> None:
        """Ask its runs to end at their next checkpoint."""
        if any(CHECKPOINT in held.message.headers for held in self.running.values()):
            self.link.post(HandOver())

    def tell_lost(self, receipts: Collection[object]) -> None:
        """Notify it of the jobs that the broker has taken back, given their receipts."""
        self.link.post(Lost([number for number, held in self.running.items() if held.receipt in receipts]))

    def recall(self) -> list[Delivery]:
        """Take back the jobs that it has not started."""
        count = self.link.revoke_permits()
        self.window.fall_back()
        numbers = list(self.running)[len(self.running) - count :]
        recalled = [self.running.pop(number) for number in numbers]
        for number in numbers:
            del self.since[number]
            self.cancels.end(number)
        self._body_bytes -= sum(len(delivery.message.body) for delivery in recalled)
        return recalled

    def stop(self) -> None:
        """Ask it to run its stop hooks and exit."""
        self.lifecycle.mark_stopped()
        self.link.post(Stop())
        self.link.flush()

    def kill_with(self, verdicts: dict[int, Outcome]) -> None:
        """Kill it, with these outcomes for the runs that are at fault."""
        self.verdicts = verdicts
        self.process.kill()

    def take_all(self) -> dict[int, Delivery]:
        """Remove and return the jobs of a dead executor."""
        held, self.running = self.running, {}
        return held

    def close(self) -> None:
        """Close the socket and the pipes, which kills any process that is left in the group."""
        self.link.close()
        self.process.close()
