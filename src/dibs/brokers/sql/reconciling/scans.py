"""Chooses the jobs of the next batch. A scan only reads, and moves on when it is told that its step is stored."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from dibs.brokers.reconciling import BATCH_BYTES, BATCH_JOBS
from dibs.brokers.sql.gate.table import decode_keys
from dibs.brokers.sql.reconciling import reading
from dibs.brokers.sql.reconciling.passes import Pass
from dibs.brokers.sql.reconciling.reading import Outline, WaitingJob
from dibs.brokers.sql.reconciling.roster import Roster
from dibs.brokers.sql.workers import CLAIM_BITS
from dibs.brokers.tables.connection import Connection
from dibs.schedules.catalog import PLAIN, TaskEntry

#: The rows that one step reads after a step that found no job. That takes a few ms.
_WIDE = 2000
#: The most ids that a catch-up remembers.
_MOST_IGNORED = 10_000


class Step(NamedTuple):
    """A batch, and where its scan continues."""

    jobs: dict[str, WaitingJob]
    position: int
    has_more: bool
    #: The jobs that a pass must read again before it ends.
    stragglers: frozenset[int] = frozenset()


class PassScan:
    """The passes of some tasks, which share one scan.

    Workers claim plain jobs meanwhile, and requeue them with or without their new keys. A hold must outlast that, or
    these *stragglers* would be overtaken. A job that an outdated worker has started is not waited for.
    """

    def __init__(self, prefix: str, roster: Roster, passes: Mapping[str, Pass]) -> None:
        self._prefix = prefix
        self._roster = roster
        self._passes = passes
        self.tasks = {name: replace(roster.tasks[name], declaration=row.declaration) for name, row in passes.items()}
        self._held = {name for name, row in passes.items() if row.hold(self.tasks[name])}
        self._only_parked = all(task.declaration == PLAIN for task in self.tasks.values())
        self._last_seq = max(row.last_seq or 0 for row in passes.values())
        self._position = min(row.position for row in passes.values())
        self._stragglers: frozenset[int] = frozenset()
        self._width = BATCH_JOBS

    def read(self, connection: Connection) -> Step:
        """Return the next step."""
        if any(self.tasks[name].debounce for name in self._held):  # a requeue may give a straggler a later `seq`
            self._last_seq = max(self._last_seq, reading.last_seq(connection))
        seqs = reading.next_seqs(connection, self._position, self._width, only_parked=self._only_parked)
        seqs = [seq for seq in seqs if seq <= self._last_seq]
        found = reading.outlines(connection, self._stragglers.union(seqs), self._prefix)
        found = [job for job in found if self._is_due(job)]
        waiting = [job for job in found if job.is_waiting]
        chosen = _fill_batch(waiting)
        position = seqs[-1] if len(seqs) == self._width else self._last_seq
        if len(chosen) < len(waiting):
            position = max(chosen[-1], self._position)
        jobs = reading.waiting_jobs(connection, chosen) if chosen else {}
        ordered = {job.seq for job in found if job.seq <= position and self._may_be_overtaken(job)}
        stragglers = frozenset(ordered.difference(job.seq for job in jobs.values()))
        return Step(jobs, position, position < self._last_seq or len(chosen) < len(waiting), stragglers)

    def with_skipped(self, step: Step, skipped: Collection[WaitingJob]) -> Step:
        """Return a step after these of its jobs could not be stored."""
        return step._replace(stragglers=step.stragglers | {job.seq for job in skipped})

    def confirm(self, step: Step) -> None:
        """Continue after this step."""
        self._position, self._stragglers = step.position, step.stragglers
        self._width = BATCH_JOBS if step.jobs else _WIDE

    def _is_due(self, job: Outline) -> bool:
        row = self._passes.get(job.task or "")
        if row is None or job.seq <= row.position:
            return False
        if job.seq > (row.last_seq or 0):
            return not self.tasks[job.task or ""].fits(decode_keys(job.header))
        return row.declaration != PLAIN or bool(job.header)

    def _may_be_overtaken(self, job: Outline) -> bool:
        if job.task is None or job.task not in self._held:
            return False
        if job.is_waiting:
            return True
        is_returning = bool(self._roster.current_of(job.receipt >> CLAIM_BITS, [job.task]))
        keys = decode_keys(job.header)
        return is_returning and not self.tasks[job.task].fits(keys and replace(keys, is_late=False))


class CatchUp:
    """The catch-up and the sweep for the tasks that a worker leads."""

    def __init__(self, prefix: str, queues: Collection[str]) -> None:
        self._prefix = prefix
        self._queues = queues
        self.tasks: Mapping[str, TaskEntry] = {}
        self.position = 0
        self._swept = 0
        #: The next step is one of the sweep.
        self._is_sweeping = True
        #: The jobs that look outdated and were left as they are, by `seq` and keys.
        self._ignored: set[tuple[int, object]] = set()
        self._offered: list[Outline] = []
        #: The tasks that may have parked jobs in the worker's queues.
        self.seen: set[str] = set()

    def lead(self, tasks: Mapping[str, TaskEntry], passes: Mapping[str, Pass]) -> None:
        """Work for these tasks from now on. `passes` has the rows of all tasks."""
        self.seen.update(name for name, row in passes.items() if row.declaration != PLAIN)
        if tasks != self.tasks:
            self.tasks, self._ignored = tasks, set()
            self.position = min((passes[name].last_seq or passes[name].position for name in tasks), default=0)

    def read(self, connection: Connection) -> Step:
        """Return the next step. A round is the sweep's next rows, and then all rows after the cursor."""
        after = self._swept if self._is_sweeping else self.position
        seqs = reading.next_seqs(connection, after, BATCH_JOBS, only_parked=True)
        found = reading.outlines(connection, seqs, self._prefix)
        self.seen.update(job.task for job in found if job.task and job.queue in self._queues)
        outdated = [job for job in found if job.is_waiting and self._is_outdated(job)]
        chosen = _fill_batch(outdated)
        self._offered = outdated[: len(chosen)]
        jobs = reading.waiting_jobs(connection, chosen) if chosen else {}
        if len(chosen) < len(outdated):
            return Step(jobs, chosen[-1], has_more=True)
        return Step(jobs, max(seqs, default=after), has_more=len(seqs) == BATCH_JOBS)

    def confirm(self, step: Step, revised: Collection[int]) -> bool:
        """Continue after this step, of which the jobs `revised` were outdated. Tell whether the round goes on."""
        if len(self._ignored) > _MOST_IGNORED:
            self._ignored.clear()
        self._ignored.update((job.seq, job.header) for job in self._offered if job.seq not in revised)
        if not self._is_sweeping:
            self.position, self._is_sweeping = step.position, not step.has_more
            return step.has_more
        if not step.has_more:
            self._swept, self.position = 0, step.position
            return False
        self._swept, self._is_sweeping = step.position, bool(revised)
        return True

    def _is_outdated(self, job: Outline) -> bool:
        task = self.tasks.get(job.task or "")
        if task is None or (job.seq, job.header) in self._ignored:
            return False
        return not task.fits(decode_keys(job.header))


def _fill_batch(jobs: Sequence[Outline]) -> list[int]:
    seqs, size_bytes = [], 0
    for job in jobs[:BATCH_JOBS]:
        seqs.append(job.seq)
        size_bytes += job.size_bytes
        if size_bytes >= BATCH_BYTES:
            break
    return seqs
