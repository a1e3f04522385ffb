"""The runs of a job, and the progress, log lines, checkpoints and snoozes that they have reported.

A run is lost if it began, and something later than its beginning is known but not its end.
"""

from collections.abc import Collection, Iterable
from typing import Any

import msgspec

from dibs.brokers.rabbitmq.ledger.entries import Began, Interrupted, Settled
from dibs.model.checkpoints import read_saved
from dibs.model.headers import CHECKPOINT, SNOOZE_REASON, SNOOZES

#: A stored run: attempt, started, ended, worker, outcome, error.
RunRow = tuple[int, int, int | None, str, str, str | None]
#: The first four values of a `RunRow`.
RunSpan = tuple[int, int, int | None, str]
#: A run that began, and may have been lost: attempt, started, worker.
Beginning = tuple[int, int, str]

#: How many unfinished runs are kept.
_MOST_BEGUN = 256
#: How many snoozed runs are kept, for beginnings that are recorded after them.
_MOST_SNOOZED = 8
#: A count in JSON can be too large for msgpack, and any client can write to the stream.
_COUNTS = 2**63


class RecordedRuns(msgspec.Struct, gc=False):
    """The changes to a job's stored runs, and its unfinished runs. `RecordedOutcomes` has the job's last run."""

    #: Finished runs that are not stored yet.
    added: list[RunRow] = []
    #: Runs that began and of which no end is known.
    begun: list[Beginning] = []
    #: The last runs that snoozed. They are not stored as runs, and only show that their beginnings were not lost.
    snoozed: list[RunSpan] = []
    #: Whether `begun` has had entries since the job was loaded.
    had_begun: bool = False
    #: The result of `find_lost`.
    lost: list[RunRow] = []
    #: A run was interrupted, and its outcome may still follow.
    was_interrupted: bool = False
    #: Stored runs that ended before this time belong to earlier lives.
    valid_from: int = 0

    def add_began(self, entry: Began) -> None:
        """Record the start of a run."""
        begun = (entry.attempt, entry.started, entry.worker)
        if begun not in self.begun and len(self.begun) < _MOST_BEGUN:
            self.begun.append(begun)
            self.had_begun = True

    def add_ended(self, entry: Settled) -> None:
        """Record the run of an outcome, if it had one."""
        if entry.started is not None and entry.is_snooze:
            self.snoozed.append((entry.attempt, entry.started, entry.ended, entry.worker))
        elif entry.started is not None:
            run = (entry.attempt, entry.started, entry.ended, entry.worker, entry.outcome, entry.error)
            if run not in self.added:
                self.added.append(run)

    def add_interrupted(self, entry: Interrupted) -> None:
        """Record a run that was cut off."""
        self.added.append((entry.attempt, entry.started, entry.ended, entry.worker, "interrupted", None))
        self.was_interrupted = True

    @property
    def last_snoozed(self) -> list[RunSpan]:
        """The part of `snoozed` that is stored."""
        return sorted(set(self.snoozed), key=lambda run: run[1])[-_MOST_SNOOZED:]

    def forget_before(self, at: int) -> None:
        """Drop the runs before `at`."""
        self.valid_from = max(self.valid_from, at)
        self.added = [run for run in self.added if (run[2] or 0) >= at]
        self.begun = [begun for begun in self.begun if begun[1] >= at]
        self.snoozed = [run for run in self.snoozed if run[1] >= at]

    def find_lost(self, other_runs: Iterable[RunSpan], events: Collection[int]) -> None:
        """Set `lost`, and drop the beginnings of finished runs.

        Args:
            other_runs: the job's finished runs that are not in `added`.
            events: times by which any earlier run was over, such as that of a replay.
        """
        finished = [*(run[:4] for run in self.added), *self.snoozed, *other_runs]
        over = {_beginning_of(run, self.begun) for run in finished}
        unfinished = [begun for begun in self.begun if begun not in over]
        # A finished beginning stays if its end could otherwise be taken for that of an unfinished one.
        confusable = {(attempt, worker) for attempt, _, worker in unfinished}
        self.begun = [begun for begun in self.begun if (begun[0], begun[2]) in confusable]
        moments = {*events, *(run[1] for run in finished), *(begun[1] for begun in unfinished)}
        self.lost = []
        for attempt, started, worker in unfinished:
            if later := [moment for moment in moments if moment > started]:
                self.lost.append((attempt, started, min(later), worker, "lost", None))


def _beginning_of(run: RunSpan, begun: Iterable[Beginning]) -> Beginning | None:
    """Return the last beginning before a run's end: a restarted container repeats an attempt under the same name."""
    attempt, started, ended, worker = run
    candidates = (each for each in begun if (each[0], each[2]) == (attempt, worker))
    return max((each for each in candidates if each[1] <= started or each[1] < (ended or 0)), default=None)


class RecordedNotes(msgspec.Struct, gc=False):
    """The newest of each note, with its time. At equal times the greater value counts, so order does not matter."""

    progress: tuple[int, bytes] | None = None
    log: tuple[int, list[str]] | None = None
    #: `Saved.count` and the header.
    checkpoint: tuple[int, int, str] | None = None
    #: The number of snoozes, whether a failure has followed the last one, and its reason.
    snoozes: tuple[int, int, bool, str] | None = None

    @property
    def headers(self) -> dict[str, Any]:
        """The job's headers that these values replace. None stands for a removed one."""
        headers: dict[str, Any] = {} if self.checkpoint is None else {CHECKPOINT: self.checkpoint[2]}
        if self.snoozes is not None:
            _, count, has_failed, reason = self.snoozes
            headers |= {SNOOZES: count, SNOOZE_REASON: None if has_failed else reason}
        return headers

    def add_progress(self, at: int, progress: bytes) -> None:
        """Record progress, in JSON."""
        self.progress = (at, progress) if self.progress is None else max((at, progress), self.progress)

    def add_log(self, at: int, lines: list[str]) -> None:
        """Record the last lines of the log."""
        self.log = (at, lines) if self.log is None else max((at, lines), self.log)

    def add_checkpoint(self, at: int, header: str) -> None:
        """Record the header `CHECKPOINT`."""
        new = (at, read_saved({CHECKPOINT: header}).count % _COUNTS, header)
        self.checkpoint = max(new, self.checkpoint or new)

    def add_snoozes(self, at: int, count: int, reason: str | None) -> None:
        """Record `Settled.snoozes`."""
        new = (at, count, reason is None, reason or "")
        self.snoozes = max(new, self.snoozes or new)

    def forget_headers_before(self, at: int) -> None:
        """Drop the checkpoints and snoozes that were reported before `at`."""
        if self.checkpoint is not None and self.checkpoint[0] < at:
            self.checkpoint = None
        self._forget_snoozes_before(at)

    def forget_before(self, at: int) -> None:
        """Drop the values that were reported before `at`, except the checkpoints, which outlast a replay."""
        self._forget_snoozes_before(at)
        if self.progress is not None and self.progress[0] < at:
            self.progress = None
        if self.log is not None and self.log[0] < at:
            self.log = None

    def _forget_snoozes_before(self, at: int) -> None:
        if self.snoozes is not None and self.snoozes[0] < at:
            self.snoozes = None
