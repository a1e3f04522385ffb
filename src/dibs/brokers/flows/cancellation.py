"""Cancels members together with all that they wait for, in batches.

It first marks the jobs that wait, so that no cancelled input can release a cleanup among them. Then it names the jobs
that the broker must stop. A marked job stays pending until its inputs have ended, and is then in `Effects.skipped`.
The tables may change between two batches. After a crash or a rollback, start again with the same jobs.
"""

from collections import deque
from collections.abc import Iterable

from dibs.brokers.flows.rules import SEEN, Step
from dibs.brokers.flows.table import FlowTable


class Cancellation:
    """The work that is left of one cancel. It ignores jobs that are in no flow."""

    def __init__(self, jobs: Iterable[str]) -> None:
        #: The jobs whose inputs must be read.
        self._unread = list(jobs)
        #: The version of each job when its inputs were read.
        self._versions: dict[str, int] = {}
        self._to_mark: deque[str] = deque()
        self._to_stop: deque[str] = deque()

    @property
    def is_marking(self) -> bool:
        """Whether a job that it will cancel may still become ready."""
        return bool(self._unread or self._to_mark)

    @property
    def has_more(self) -> bool:
        """Whether `advance` has more to do."""
        return self.is_marking or bool(self._to_stop)

    def read(self, table: FlowTable) -> list[str]:
        """Find further jobs to cancel, and return them. `advance` does so too, but this needs no lock."""
        found = table.unfinished(self._unread) if self._unread else []
        self._unread = []
        for job, state, version in found:
            self._versions[job] = version
            (self._to_mark if state in {"pending", "stalled"} else self._to_stop).append(job)
        return [job for job, _, _ in found]

    def advance(self, table: FlowTable, most: int) -> list[Step]:
        """Mark at most `most` jobs, and return at most `most` that the broker must now cancel as single jobs.

        These are ready, released or stalled.
        """
        self.read(table)
        steps = self._take(table, self._to_mark, most)
        table.mark_cancelled([step.job for step in steps])
        # Stalled jobs go first: the end of the last other input ends the job whose request survives a crash.
        self._to_stop.extendleft(step.job for step in steps if step.state != "pending")
        if self.is_marking:
            return []
        steps = self._take(table, self._to_stop, most)
        self._unread += [step.job for step in steps if step.state == "pending"]  # an input was replayed
        return [step for step in steps if step.state != "pending"]

    def _take(self, table: FlowTable, jobs: deque[str], most: int) -> list[Step]:
        """Return the steps of the next jobs, except those that have ended or fanned out since they were read."""
        taken = []
        for step in table.steps([jobs.popleft() for _ in range(min(most, len(jobs)))]).values():
            if step.has_fanned_out and step.version != self._versions[step.job]:
                self._unread.append(step.job)
            elif step.state == "stalled" or step.state not in SEEN:
                taken.append(step)
        return taken
