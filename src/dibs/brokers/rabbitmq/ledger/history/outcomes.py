"""The state of a job, from its outcomes: the newest retry decides how it waits, and the first end how it ended."""

import msgspec

from dibs.brokers.rabbitmq.ledger.entries import Settled
from dibs.brokers.rabbitmq.ledger.history.runs import RunRow
from dibs.brokers.tables.states import CANCELLED, DEAD, DONE, READY

#: The state after each outcome that ends a job.
ENDS = {"dead": DEAD, "done": DONE, "cancelled": CANCELLED}
_OUTCOMES = {state: outcome for outcome, state in ENDS.items()}
#: The most further ends that are kept.
_MOST_ENDS = 8


class RecordedOutcomes(msgspec.Struct, gc=False):
    """A job's state and the values that belong to it."""

    #: READY until it has ended, even if it is delayed or running.
    state: int = READY
    attempt: int = 1
    crashes: int = 0
    due: int | None = None
    #: The newest retry, and its error.
    retry: Settled | None = None
    error: str | None = None
    #: The values of the end. `started` is None if the job ended without a run.
    started: int | None = None
    ended: int | None = None
    worker: str | None = None
    result: bytes | None = None
    reason: str | None = None
    death_error: str | None = None
    #: Why the result is missing, or else the body.
    note: str | None = None
    #: The ends after the first, which count if a replay turns out to precede them.
    further_ends: list[Settled] = []

    @property
    def last_run(self) -> RunRow | None:
        """The run that ended the job. It is stored in the job's columns, not among the other runs."""
        if self.state == READY or self.started is None:
            return None
        return self.attempt, self.started, self.ended, self.worker or "", _OUTCOMES[self.state], self.death_error

    def add_retry(self, entry: Settled) -> None:
        """Record a retry."""
        if self.retry is None or _place_of(entry) > _place_of(self.retry):
            self.retry = entry
            if self.state == READY:
                self._wait()
            else:
                self.error, self.due = entry.error, entry.due

    def add_end(self, entry: Settled) -> bool:
        """Record one of `ENDS`. Return False if the job has ended in another way before."""
        ended = entry.at if entry.ended is None else entry.ended
        if self.state == READY:
            self.state = ENDS[entry.outcome]
            self.attempt, self.crashes, self.worker = entry.attempt, entry.crashes, entry.worker
            self.started, self.ended = entry.started, ended
            self.result, self.reason, self.death_error = entry.stored_result, entry.reason, entry.error
            if entry.note is not None:
                self.note = entry.note
            return True
        if (self.state, self.ended, self.worker) == (ENDS[entry.outcome], ended, entry.worker):
            return True
        if entry not in self.further_ends and len(self.further_ends) < _MOST_ENDS:
            self.further_ends.append(entry)
        return False

    def forget_before(self, at: int) -> bool:
        """Drop the outcomes before `at`. Return True if the job's end was among them."""
        self.further_ends = [end for end in self.further_ends if end.at >= at]
        if self.retry is not None and self.retry.at < at:
            self.retry, self.error, self.due = None, None, None
        is_revived = self.state != READY and (self.ended or 0) < at
        if is_revived:
            if self.state == DONE:
                self.note = None
            self.state, self.started, self.ended, self.worker = READY, None, None, None
            self.reason, self.death_error, self.result = None, None, None
        if self.state == READY:
            self._wait()
            if self.further_ends:
                self.add_end(self.further_ends.pop(0))
        return is_revived

    def _wait(self) -> None:
        """Apply the newest retry."""
        if self.retry is not None:
            again = self.retry.attempt + (self.retry.started is not None)
            self.attempt = again if self.retry.again is None else self.retry.again
            self.crashes, self.due, self.error = self.retry.crashes, self.retry.due, self.retry.error
        else:
            self.attempt, self.crashes = 1, 0


def _place_of(retry: Settled) -> tuple[int, int, int, int]:
    """Order the retries of a job. Several can share a millisecond, and a snooze or a requeue keeps the attempt."""
    return retry.at, retry.attempt, retry.snoozes[0] if retry.snoozes else 0, retry.due or 0
