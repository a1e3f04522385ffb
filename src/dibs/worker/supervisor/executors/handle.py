"""The supervisor's handle to one executor: the jobs that it holds, and its parts.

The parts are its process (`executor_process.py`), its connection (`link.py`), its stage (`lifecycle.py`), and the
time limits and cancel requests of its runs (`deadlines.py`).
"""

import math
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from dibs.brokers.batches import parts_of
from dibs.ledger.job_info import Note, note_entries, note_step
from dibs.model.checkpoints import with_checkpoint
from dibs.model.message import Delivery, now_ms
from dibs.model.start_marks import with_start_mark
from dibs.outcome import Outcome, Run
from dibs.system import inspection
from dibs.worker.frames import InterruptAtCheckpoint, Lost, Setup, StepRequest, Stop
from dibs.worker.supervisor.executors.deadlines import Cancels, TimeLimits
from dibs.worker.supervisor.executors.executor_process import ExecutorProcess
from dibs.worker.supervisor.executors.lifecycle import Lifecycle
from dibs.worker.supervisor.executors.link import Channels, Link
from dibs.worker.supervisor.executors.runs import Runs
from dibs.worker.supervisor.prefetch import PrefetchWindow

#: From this many prefetched jobs on, an executor may send its reports in batches.
_BACKLOG = 2
#: Seconds of silence after which its mirror is read. The pause then doubles, up to the second value.
_FIRST_READ, _LONGEST_READ = 0.023, 1.0
#: By then, a batch is overdue by these seconds. No run has ended in them, or it would have sent the batch.
_OVERDUE = 0.009


class ExecutorHandle:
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
        self.running = Runs()
        #: When each of these was assigned, in ms since 1970.
        self.since: dict[int, int] = {}
        #: How many jobs it may hold.
        self.window = PrefetchWindow(setup.slots)
        self.slots = setup.slots
        #: The number of jobs that it has finished.
        self.finished = 0
        self._max_jobs = max_jobs
        #: The runs that have ended since the last `advance`.
        self._unseen = 0
        #: When to read its mirror. Infinite unless it has had a backlog since it was last idle.
        self.mirror_due = math.inf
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
        if not is_template:
            self.link.mirror = self.process.send_mirror()
        self.link.post(replace(setup, has_mirror=self.link.mirror is not None))
        self.link.flush()

    @property
    def room(self) -> int:
        """How many more jobs it may hold."""
        most = self.window.fitting(len(self.running), self.running.body_bytes)
        if self._max_jobs is not None:
            most = min(most, self._max_jobs - self.finished)
        return max(0, most - len(self.running))

    def start(self, numbers: Iterator[int], deliveries: Sequence[Delivery]) -> None:
        """Assign deliveries, which the executor runs when slots are free. Each takes the next of the numbers."""
        now, held = time.monotonic(), len(self.running)
        self.window.begin(now, has_free_slot=held < self.slots)
        may_hold = held + len(deliveries) >= self.slots + _BACKLOG
        if may_hold:
            self.mirror_due = min(self.mirror_due, now + _FIRST_READ)
        for part in parts_of(deliveries):
            if part:
                own = list(islice(numbers, len(part)))
                body_bytes = self.running.add(own, part)
                self.since |= dict.fromkeys(own, now_ms())
                self.link.post_starts(own[0], part, body_bytes=body_bytes, may_hold=may_hold)
        self.window.note_sizes(len(self.running), self.running.body_bytes)
        if self._max_jobs is not None:
            self._check_job_limit(self._max_jobs)

    def finish(self, *numbers: int) -> Sequence[Delivery]:
        """Remove and return the deliveries of finished runs, whose numbers ascend. Call `advance` afterwards."""
        deliveries = self.running.take(numbers)
        for number in numbers:
            del self.since[number]
        self.finished += len(numbers)
        self._unseen += len(numbers)
        if self.time_limits.deadlines:
            for number in filter(self.time_limits.deadlines.__contains__, numbers):
                self.time_limits.end(number)
        if self.cancels.deadlines or self.lingering:
            for number in numbers:
                self.cancels.end(number)
                self.lingering.pop(number, None)
        if self._max_jobs is not None:
            self._check_job_limit(self._max_jobs)
        return deliveries

    def _check_job_limit(self, max_jobs: int) -> None:
        """Retire when `--max-jobs` leaves a slot empty.

        Not before a job has ended: with fewer jobs than slots, each successor would be replaced at once.
        """
        if self.finished and self.finished + len(self.running) >= max_jobs and len(self.running) < self.slots:
            self.lifecycle.retire_at_limit(f"{max_jobs} jobs")

    def advance(self, *, with_mirror: bool) -> bool:
        """Update the prefetch window and `mirror_due` after a read. Return whether any runs have ended."""
        ends, self._unseen, now = self._unseen, 0, time.monotonic()
        if ends:
            self.window.advance(max(self.window.progress, now - _OVERDUE) if with_mirror else now, ends)
        if self.mirror_due < math.inf:
            silence = now - self.window.progress
            self.mirror_due = now + min(max(_FIRST_READ, silence), _LONGEST_READ) if self.running else math.inf
        return ends > 0

    def run_of(self, number: int) -> Run:
        """Return the record of a run that ends now, with the times that the supervisor observed."""
        return Run(self.since[number], now_ms())

    @property
    def unstarted(self) -> set[int]:
        """The runs beyond its slots, which have not started and are not about to."""
        return set(list(self.running)[self.slots :])

    def mark_lingering(self, number: int, outcome: Outcome) -> None:
        """Record the outcome of a run whose leftovers are still running."""
        self.lingering[number] = outcome

    def keep_checkpoint(self, number: int, header: str) -> Delivery:
        """Give a run's delivery newer checkpoints, so that every outcome has them, and return it."""
        held = self.running[number]
        self.running[number] = held = replace(held, message=with_checkpoint(held.message, header))
        return held

    def keep_entries(self, number: int, entries: list[bytes]) -> tuple[Delivery, Note]:
        """Return the note for a run's next entries. From the first on, every outcome has the journal's header."""
        delivery, note = note_entries(self.running[number], entries)
        if note.starts_journal:
            self.running[number] = delivery
        return delivery, note

    def keep_step(self, step: StepRequest, on_stored: Callable[[], object]) -> tuple[Delivery, Note]:
        """Do as `keep_entries` for a step. Every outcome has the new count of steps."""
        held = self.running[step.number]
        delivery, note = note_step(held, step.entries, step.header, is_first=step.is_first, on_stored=on_stored)
        self.running[step.number] = delivery
        return delivery, note

    def keep_start_mark(self, number: int) -> None:
        """Give a run's delivery the start mark that the broker has, so that the job is buried if the run is lost."""
        held = self.running[number]
        self.running[number] = replace(held, message=with_start_mark(held.message))

    def interrupt_at_checkpoints(self) -> None:
        """Ask its runs to end at their next checkpoint or step."""
        if self.running:
            self.link.post(InterruptAtCheckpoint())

    def notify_lost(self, receipts: Collection[object]) -> None:
        """Notify it of the jobs that the broker has taken back, given their receipts."""
        self.link.post(Lost([number for number, held in self.running.items() if held.receipt in receipts]))

    def recall(self) -> Sequence[Delivery]:
        """Take back the jobs that it has not started."""
        count = self.link.revoke_permits()
        self.window.fall_back()
        numbers = list(self.running)[len(self.running) - count :]
        for number in numbers:
            del self.since[number]
            self.cancels.end(number)
        return self.running.take(numbers)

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
        held, self.running = dict(self.running), Runs()
        return held

    def close(self) -> None:
        """Close the socket and the pipes, which kills any process that is left in the group."""
        self.link.close()
        self.process.close()
