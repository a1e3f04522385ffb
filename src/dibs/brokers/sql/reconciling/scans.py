"""Chooses the jobs of the next batch. A scan only reads, and moves on when it is told that its step is stored."""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from dibs.brokers.reconciling import BATCH_BYTES, BATCH_JOBS
from dibs.brokers.sql.gate.table import decode_keys
from dibs.brokers.sql.reconciling import reading
from dibs.brokers.sql.reconciling.catalogs import Roster
from dibs.brokers.sql.reconciling.passes import Rows, Share
from dibs.brokers.sql.reconciling.reading import Outline, WaitingJob
from dibs.brokers.sql.workers import CLAIM_BITS
from dibs.brokers.tables.connection import Connection
from dibs.schedules.task_catalog import NO_DECLARATION

#: The rows that one step reads after a step that found no job. That takes a few ms.
_WIDE = 2000
#: The most ids that a catch-up remembers.
_MOST_IGNORED = 10_000


class ScanStep(NamedTuple):
    """A batch, and where its scan continues."""

    jobs: dict[str, WaitingJob]
    position: int
    has_more: bool
    #: The jobs that a pass must read again before it ends.
    stragglers: frozenset[int] = frozenset()
    #: The task and queue of the jobs that a pass leaves alone, because its declaration does not count there.
    left_out: frozenset[tuple[str, str]] = frozenset()


class PassScan:
    """The passes of some tasks, which share one scan.

    Workers claim plain jobs meanwhile, and requeue them with or without their new keys. A hold must outlast that, or
    these *stragglers* would be overtaken. A job that an outdated worker has started is not waited for.
    """

    def __init__(self, prefix: str, roster: Roster, shares: Mapping[str, Share]) -> None:
        self._prefix = prefix
        self._roster = roster
        self.shares = shares
        self._held = {name for name, share in shares.items() if share.hold()}
        rows = [row for share in shares.values() for row in share.unfinished.values()]
        self._only_parked = all(row.declaration == NO_DECLARATION for row in rows)
        self._last_seq = max(row.last_seq or 0 for row in rows)
        self._position = min(row.position for row in rows)
        self._stragglers: frozenset[int] = frozenset()
        self._width = BATCH_JOBS

    @property
    def has_holds(self) -> bool:
        """Whether jobs wait for its end."""
        return bool(self._held)

    def read(self, connection: Connection) -> ScanStep:
        """Return the next step."""
        if any(
            self.shares[name].task.debounce for name in self._held
        ):  # a requeue may give a straggler a later `seq`
            self._last_seq = max(self._last_seq, reading.last_seq(connection))
        seqs = reading.next_seqs(connection, self._position, self._width, only_parked=self._only_parked)
        seqs = [seq for seq in seqs if seq <= self._last_seq]
        found = reading.outlines(connection, self._stragglers.union(seqs), self._prefix)
        found = [job for job in found if self._is_due(job)]
        pairs = {(job.task or "", job.queue) for job in found}
        left_out = frozenset((task, queue) for task, queue in pairs if not self.shares[task].counts_in(queue))
        found = [job for job in found if (job.task, job.queue) not in left_out]
        waiting = [job for job in found if job.is_waiting or job.is_pending]
        chosen = _fill_batch(waiting)
        position = seqs[-1] if len(seqs) == self._width else self._last_seq
        if len(chosen) < len(waiting):
            position = max(chosen[-1], self._position)
        jobs = reading.waiting_jobs(connection, chosen) if chosen else {}
        ordered = {job.seq for job in found if job.seq <= position and self._may_be_overtaken(job)}
        stragglers = frozenset(ordered.difference(job.seq for job in jobs.values()))
        return ScanStep(jobs, position, position < self._last_seq or len(chosen) < len(waiting), stragglers, left_out)

    def with_skipped(self, step: ScanStep, skipped: Collection[WaitingJob]) -> ScanStep:
        """Return a step after these of its jobs could not be stored."""
        return step._replace(stragglers=step.stragglers | {job.seq for job in skipped})

    def confirm(self, step: ScanStep) -> None:
        """Continue after this step."""
        self._position, self._stragglers = step.position, step.stragglers
        self._width = BATCH_JOBS if step.jobs else _WIDE

    def _is_due(self, job: Outline) -> bool:
        share = self.shares.get(job.task or "")
        if share is None or (row := share.find_pass(job.queue)) is None or job.seq <= row.position:
            return False
        if job.is_pending:
            return row.declaration != NO_DECLARATION
        if job.seq > (row.last_seq or 0):
            return not share.task.fits(decode_keys(job.header))
        return row.declaration != NO_DECLARATION or bool(job.header)

    def _may_be_overtaken(self, job: Outline) -> bool:
        if job.task is None or job.task not in self._held:
            return False
        if job.is_waiting:
            return True
        task, keys = self.shares[job.task].task, decode_keys(job.header)
        is_returning = job.receipt >> CLAIM_BITS in self._roster.workers_with(job.task, task)
        return is_returning and not task.fits(keys and replace(keys, is_late=False))


class CatchUp:
    """The catch-up and the sweep for the tasks that a worker leads."""

    def __init__(self, prefix: str, queues: Collection[str]) -> None:
        self._prefix = prefix
        self._queues = queues
        self.shares: Mapping[str, Share] = {}
        #: What decides which jobs look outdated.
        self._basis: object = None
        self.position = 0
        self._swept = 0
        #: The next step is one of the sweep.
        self._is_sweeping = True
        #: The jobs that look outdated and were left as they are, by `seq` and keys.
        self._ignored: set[tuple[int, object]] = set()
        self._offered: list[Outline] = []
        #: The tasks that may have parked jobs, each with one of the worker's queues, or "" for any queue.
        self.seen: set[tuple[str, str]] = set()

    def lead(self, roster: Roster, shares: Mapping[str, Share], rows: Rows) -> None:
        """Work for these shares from now on. `rows` has those of all tasks."""
        self.seen.update(
            (name, queue) for name in rows for queue, row in rows[name].items() if row.declaration != NO_DECLARATION
        )
        self.shares, basis = shares, (shares.keys(), roster.precedence.kinds)
        if basis != self._basis:
            self._basis, self._ignored = basis, set()
            cursors = (row.last_seq or row.position for share in shares.values() for row in share.rows.values())
            self.position = min(cursors, default=0)

    def read(self, connection: Connection) -> ScanStep:
        """Return the next step. A round is the sweep's next rows, and then all rows after the cursor."""
        after = self._swept if self._is_sweeping else self.position
        seqs = reading.next_seqs(connection, after, BATCH_JOBS, only_parked=True)
        found = reading.outlines(connection, seqs, self._prefix)
        self.seen.update((job.task, job.queue) for job in found if job.task and job.queue in self._queues)
        outdated = [job for job in found if job.is_waiting and self._is_outdated(job)]
        chosen = _fill_batch(outdated)
        self._offered = outdated[: len(chosen)]
        jobs = reading.waiting_jobs(connection, chosen) if chosen else {}
        if len(chosen) < len(outdated):
            return ScanStep(jobs, chosen[-1], has_more=True)
        return ScanStep(jobs, max(seqs, default=after), has_more=len(seqs) == BATCH_JOBS)

    def confirm(self, step: ScanStep, revised: Collection[int]) -> bool:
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
        share = self.shares.get(job.task or "")
        if share is None or (job.seq, job.header) in self._ignored:
            return False
        return not share.task.fits(decode_keys(job.header)) and share.counts_in(job.queue)


def _fill_batch(jobs: Sequence[Outline]) -> list[int]:
    seqs, size_bytes = [], 0
    for job in jobs[:BATCH_JOBS]:
        seqs.append(job.seq)
        size_bytes += job.size_bytes
        if size_bytes >= BATCH_BYTES:
            break
    return seqs
