"""Merges the ledger entries of one job. The result does not depend on their order or on duplicates.

A job's *life* begins at each enqueue of its id, and entries of earlier lives are dropped. Enqueue times are compared
by the second, which is all that messages carry. The first outcome in the stream ends a life. A replay resets the
state and keeps the runs.
"""

from __future__ import annotations

import msgspec

from dibs.brokers.rabbitmq.ledger.entries import (
    GATED,
    Awaiting,
    Began,
    Ended,
    Enqueued,
    FanOut,
    Interrupted,
    Merged,
    Noted,
)
from dibs.brokers.tables.tags import read_headers
from dibs.model.message import DEFAULT_KEEP, DEFAULT_PRIORITY

#: States as the tables number them.
READY, DELAYED, DEAD, DONE, CANCELLED = 0, 1, 3, 4, 5
_ENDS = {"dead": DEAD, "done": DONE, "cancelled": CANCELLED}
_OUTCOMES = {state: outcome for outcome, state in _ENDS.items()}

#: A stored run: attempt, started, ended, worker, outcome, error.
RunRow = tuple[int, int, int | None, str, str, str | None]

#: A run that began, and may have been lost: attempt, started, worker.
Beginning = tuple[int, int, str]

#: How many further outcomes are kept, in case a replay lies between them.
_MOST_ENDS = 8
#: How many unfinished runs are kept.
_MOST_BEGUN = 256
#: Later than all times.
_EVER = 2**62


class JobHistory:
    """The merged state of one job. The fields up to `state` are columns of `dibs_jobs`."""

    __slots__ = (
        "attempt",
        "awaiting",
        "begun",
        "body",
        "content_type",
        "crashes",
        "death_error",
        "dropped",
        "due",
        "ended",
        "ends",
        "enqueued",
        "error",
        "expires",
        "forget_runs_before",
        "had_begun",
        "has_beside",
        "headers",
        "id",
        "indexed_headers",
        "is_anew",
        "is_private",
        "keep",
        "log",
        "lost",
        "merge",
        "note",
        "priority",
        "progress",
        "queue",
        "reason",
        "replayed",
        "result",
        "retry",
        "runs",
        "seq",
        "started",
        "state",
        "task",
        "was_interrupted",
        "worker",
    )  # fmt: skip

    def __init__(self, id: str) -> None:  # noqa: A002 -- the word of the API
        self.id = id
        #: None until an entry names it.
        self.queue: str | None = None
        self.priority = DEFAULT_PRIORITY
        self.due: int | None = None
        self.expires: int | None = None
        self.attempt = 1
        self.crashes = 0
        #: To the ms, or rounded down to the second; None: not known.
        self.enqueued: int | None = None
        self.keep = int(DEFAULT_KEEP * 1000)
        self.is_private = 0
        self.started: int | None = None
        self.ended: int | None = None
        self.worker: str | None = None
        self.task: str | None = None
        self.content_type: str | None = None
        #: As JSON: now, and when its tags were last indexed.
        self.headers: str | None = None
        self.indexed_headers: str | None = None
        self.error: str | None = None
        self.reason: str | None = None
        self.death_error: str | None = None
        self.note: str | None = None
        self.result: bytes | None = None
        self.body = b""
        #: READY until it has ended, even if it is delayed.
        self.state = READY
        #: The times of the last replay and the last drop, or 0.
        self.replayed = 0
        self.dropped = 0
        #: The newest retry.
        self.retry: Ended | None = None
        #: The last call that was merged into this job.
        self.merge: Merged | None = None
        #: The newest state of its wait for inputs.
        self.awaiting: Awaiting | None = None
        #: Further outcomes, which count if a replay turns out to precede them.
        self.ends: list[Ended] = []
        #: Progress and log, each with its time.
        self.progress: tuple[int, bytes] | None = None
        self.log: tuple[int, list[str]] | None = None
        #: Runs that were added and are not stored.
        self.runs: list[RunRow] = []
        #: A run was interrupted, and its outcome may still follow.
        self.was_interrupted = False
        #: Runs that began and of which no end is known.
        self.begun: list[Beginning] = []
        #: Whether `begun` has had entries since the job was loaded.
        self.had_begun = False
        #: The unfinished runs that a later run followed. See `lostruns`.
        self.lost: list[RunRow] = []
        #: Stored runs that ended before this time belong to earlier lives.
        self.forget_runs_before = 0
        #: A new life has begun: it goes to the end of the line.
        self.is_anew = False
        #: Its row in `dibs_jobs`, if any.
        self.seq: int | None = None
        #: Whether it has a row in `dibs_index_beside`.
        self.has_beside = False

    @property
    def is_rare(self) -> bool:
        """Whether it has state that the columns of `dibs_jobs` cannot hold."""
        said = self.retry or self.ends or self.progress or self.log or self.begun or self.merge or self.awaiting
        return bool(said or self.replayed or self.dropped or self.was_interrupted)

    @property
    def is_gated(self) -> bool:
        """Whether it waits in the gate: it is unique, limited or in a flow."""
        return self.headers is not None and f'"{GATED}":true' in self.headers

    @property
    def is_pending(self) -> bool:
        """Whether it waits for its inputs."""
        return self.state == READY and self.awaiting is not None and self.awaiting.is_pending

    @property
    def shown_progress(self) -> bytes | None:
        """The ended inputs of a pending job, else the job's own progress."""
        if self.awaiting is not None and self.is_pending:
            return self.awaiting.progress
        return None if self.progress is None else self.progress[1]

    @property
    def last_run(self) -> RunRow | None:
        """The run that ended the job. It is stored in the job's columns, not among the other runs."""
        if self.state == READY or self.started is None:
            return None
        return self.attempt, self.started, self.ended, self.worker or "", _OUTCOMES[self.state], self.death_error

    def add_enqueued(self, entry: Enqueued) -> None:
        """Record the enqueue."""
        if not self._is_of_this_life(entry.enqueued):
            return
        if self.enqueued is None or entry.enqueued > self.enqueued:
            self.enqueued = entry.enqueued
        self._name(entry.queue, entry.task)
        self.priority = entry.priority
        self.expires = entry.expires
        self.keep = entry.keep
        self.is_private = int(entry.is_private)
        self.content_type = entry.content_type
        if entry.headers:
            self.headers = _merged(entry.headers, self.headers)
        self.body = entry.body or b""
        if self.note is None:
            self.note = entry.note
        if self.retry is None and not self.replayed:
            self.due = entry.due

    def add_ended(self, entry: Ended) -> None:
        """Record an outcome."""
        if not self._is_of_a_run_of_this_life(entry):
            return
        if entry.headers:
            self.headers = _merged(self.headers, entry.headers)
        if entry.at < self.replayed:
            self._add_run(entry)
            return
        self._name(entry.queue, entry.task)
        if self.state == READY and self.is_gated:  # a unique job may run in the queue of a merged call
            self.queue = entry.queue
        self.keep = entry.keep
        self.is_private = int(entry.is_private)
        if entry.log:
            self._add_log(entry.at, entry.log)
        if isinstance(entry, FanOut):
            self._add_run(entry)
        elif entry.outcome not in _ENDS:
            self._add_retry(entry)
        elif self.state == READY:
            self._end(entry)
        elif not self._is_how_it_ended(entry):
            self._add_run(entry)
            if entry not in self.ends and len(self.ends) < _MOST_ENDS:
                self.ends.append(entry)

    def add_began(self, entry: Began) -> None:
        """Record the start of a run."""
        if not self._is_of_a_run_of_this_life(entry):
            return
        self._name(entry.queue, entry.task)
        begun = (entry.attempt, entry.started, entry.worker)
        if begun not in self.begun and len(self.begun) < _MOST_BEGUN:
            self.begun.append(begun)
            self.had_begun = True

    def add_interrupted(self, entry: Interrupted) -> None:
        """Record a run that was cut off."""
        if self._is_of_a_run_of_this_life(entry):
            self._name(entry.queue, entry.task)
            self.runs.append((entry.attempt, entry.started, entry.ended, entry.worker, "interrupted", None))
            self.was_interrupted = True

    def add_noted(self, entry: Noted) -> None:
        """Record progress and log lines."""
        if entry.at < self.replayed or entry.at < _second(self.enqueued):
            return
        if entry.progress is not None:
            said = (entry.at, entry.progress)
            self.progress = said if self.progress is None else max(said, self.progress)
        if entry.log is not None:
            self._add_log(entry.at, entry.log)

    def add_replayed(self, at: int, queue: str) -> None:
        """Record a replay, which keeps only the earlier runs."""
        if at <= self.replayed or at < _second(self.enqueued):
            return
        self.replayed = at
        self._name(queue, None)
        if (run := self.last_run) is not None:
            self.runs.append(run)
        self._forget_before(at)
        if self.retry is None:
            self.due = None

    def add_dropped(self, at: int) -> None:
        """Record that its dead letter was deleted."""
        if at > self.dropped and at >= _second(self.enqueued):
            self.dropped = at

    def add_awaiting(self, entry: Awaiting) -> None:
        """Record that it is pending or released."""
        if self.awaiting is None or (entry.version, entry.at) >= (self.awaiting.version, self.awaiting.at):
            self.awaiting = entry

    def apply_changes(self) -> None:
        """Apply a merge and a release, after all other entries: the enqueue may be recorded later than they are."""
        if self.merge is not None:
            self._apply_merge(self.merge)
        if (awaiting := self.awaiting) is not None:
            while self.ended is not None and awaiting.revives(self.reason, self.ended):
                self._forget_ends_before(self.ended + 1)
            if not awaiting.is_pending:
                self._apply_release(awaiting)

    def _apply_release(self, release: Awaiting) -> None:
        if release.body is not None:
            self.body = release.body
        if release.at >= max(self.replayed, self.retry.at if self.retry else 0):
            self.due = release.due

    def _apply_merge(self, merge: Merged) -> None:
        if merge.at >= (self.enqueued or 0):
            self.priority, self.expires = merge.priority, merge.expires
            if (call := merge.call) is not None:
                self.body, self.headers = call.body or b"", call.headers
                if self.state != DONE:  # the note of a done job is about its result
                    self.note = call.note
            if merge.at >= max(self.replayed, self.retry.at if self.retry else 0):
                self.due = merge.due

    def is_gone(self, now: int, purged: int, dropped: int) -> bool:
        """Tell whether the job must no longer be shown.

        `purged` and `dropped` are the times of the last purge of its queue and of that queue's dead letters.
        """
        if self.queue is None:
            return True
        match self.state:
            case 0:
                if not (purged or self.dropped):
                    return False
                said = max(self.enqueued or 0, self.replayed, self.retry.at if self.retry else 0)
                # A purge spares delayed jobs, and drops gated ones by id. A failed enqueue spares none.
                return (max(said, self.due or 0) <= purged and not self.is_gated) or said <= self.dropped
            case 3 if self.reason == "dependency":  # it has no dead letter that could be dropped
                return False
            case 3:
                ended = self.ended or 0
                return ended <= dropped or bool(self.dropped and (self.enqueued or ended) <= self.dropped)
            case _:
                return (self.ended or 0) + self.keep <= now

    def _name(self, queue: str, task: str | None) -> None:
        if self.queue is None:
            self.queue = queue
        if self.task is None:
            self.task = task

    def _is_of_this_life(self, enqueued: int) -> bool:
        """Tell whether this enqueue time belongs to the current life. A later time starts a new life."""
        if self.enqueued is None:
            if self.queue is not None or self.progress or self.log or self.dropped:
                self._begin(_second(enqueued))
            return True
        known, said = self.enqueued // 1000, enqueued // 1000
        if said > known:
            self.is_anew = True
            self._begin(said * 1000)
            self._forget_runs_before(_EVER)
            self._forget_ends_before(_EVER)
            self.enqueued = self.due = self.expires = self.headers = self.awaiting = None
            self.priority, self.body, self.content_type, self.note = DEFAULT_PRIORITY, b"", None, None
        return said >= known

    def _is_of_a_run_of_this_life(self, entry: Ended | Began | Interrupted) -> bool:
        if entry.enqueued is None:
            return self.enqueued is None or entry.at >= _second(self.enqueued)
        if not self._is_of_this_life(entry.enqueued):
            return False
        if self.enqueued is None:
            self.enqueued = entry.enqueued
        return True

    def _begin(self, at: int) -> None:
        """Drop the state of lives before `at`."""
        if self.replayed < at:
            self.replayed = 0
        if self.dropped < at:
            self.dropped = 0
        self._forget_runs_before(at)
        self._forget_before(at)

    def _forget_before(self, at: int) -> None:
        """Drop the entries before `at`, except the runs."""
        if self.progress is not None and self.progress[0] < at:
            self.progress = None
        if self.log is not None and self.log[0] < at:
            self.log = None
        self._forget_ends_before(at)

    def _forget_runs_before(self, at: int) -> None:
        self.forget_runs_before = max(self.forget_runs_before, at)
        self.runs = [run for run in self.runs if (run[2] or 0) >= at]
        self.begun = [begun for begun in self.begun if begun[1] >= at]

    def _forget_ends_before(self, at: int) -> None:
        self.ends = [end for end in self.ends if end.at >= at]
        if self.retry is not None and self.retry.at < at:
            self.retry, self.error, self.due = None, None, None
        if self.state != READY and (self.ended or 0) < at:
            if self.state == DONE:
                self.note = None
            self.state, self.started, self.ended, self.worker = READY, None, None, None
            self.reason, self.death_error, self.result = None, None, None
            self.is_anew = True
        if self.state == READY:
            self._wait()
            if self.ends:
                self._end(self.ends.pop(0))

    def _wait(self) -> None:
        """Apply the newest retry."""
        if self.retry is not None:
            again = self.retry.attempt + (self.retry.started is not None)
            self.attempt = again if self.retry.again is None else self.retry.again
            self.crashes, self.due, self.error = self.retry.crashes, self.retry.due, self.retry.error
        else:
            self.attempt, self.crashes = 1, 0

    def _add_run(self, entry: Ended) -> None:
        if entry.started is not None:
            run = (entry.attempt, entry.started, entry.ended, entry.worker, entry.outcome, entry.error)
            if run not in self.runs:
                self.runs.append(run)

    def _add_retry(self, entry: Ended) -> None:
        self._add_run(entry)
        if self.retry is None or (entry.at, entry.attempt) > (self.retry.at, self.retry.attempt):
            self.retry = entry
            if self.state == READY:
                self._wait()
            else:
                self.error, self.due = entry.error, entry.due

    def _end(self, entry: Ended) -> None:
        self.state = _ENDS[entry.outcome]
        self.attempt, self.crashes, self.worker = entry.attempt, entry.crashes, entry.worker
        self.started = entry.started
        self.ended = entry.at if entry.ended is None else entry.ended
        self.result, self.reason = entry.result, entry.reason
        self.death_error = entry.error
        if entry.note is not None:
            self.note = entry.note

    def _is_how_it_ended(self, entry: Ended) -> bool:
        ended = entry.at if entry.ended is None else entry.ended
        return (self.state, self.ended, self.worker) == (_ENDS[entry.outcome], ended, entry.worker)

    def _add_log(self, at: int, lines: list[str]) -> None:
        said = (at, lines)
        self.log = said if self.log is None else max(said, self.log)


def _second(at: int | None) -> int:
    return 0 if at is None else at // 1000 * 1000


def _merged(earlier: str | None, later: str | None) -> str | None:
    """Return the union of two sets of headers in JSON. The later ones win."""
    if earlier is None or later is None or earlier == later:
        return later or earlier
    return msgspec.json.encode(read_headers(earlier) | read_headers(later)).decode()
