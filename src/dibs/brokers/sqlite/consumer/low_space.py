"""What a worker gives up so that a backlog drains on a full disk: history first, never a job."""

import logging
import sqlite3
import time
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from dibs.brokers.sql.split_batch import Settled
from dibs.brokers.sql.workers import Receipt
from dibs.brokers.sqlite.storage.errors import DiskFull
from dibs.brokers.sqlite.storage.space import deleting, shrinking
from dibs.brokers.sqlite.storage.store import Store
from dibs.brokers.tables import pruning
from dibs.model.flows import is_result_needed
from dibs.model.message import Delivery, now_ms
from dibs.model.tracebacks import without_frames
from dibs.outcome import Dead, Done, Outcome, Released, RetryIn, bury_result
from dibs.text.logformat import one_line

_LOG = logging.getLogger("dibs.sqlite")

#: Jobs or runs that one transaction deletes.
_AT_ONCE = 100
#: A busy worker keeps a result for this many ms if it can, because a caller may be about to read it.
_FRESH_MS = 60_000
#: Seconds between two searches that find only such results, and so read all of them.
_SEARCH_EVERY = 1.0
#: Seconds between two warnings.
_WARN_EVERY = 60.0
#: Characters that are kept of an error.
_ERROR_LENGTH = 120
_NO_RESULT = "the disk was full"

# Served by the primary key.
_DELETE_RUNS = "DELETE FROM dibs_runs WHERE rowid IN (SELECT rowid FROM dibs_runs ORDER BY rowid LIMIT ?)"


class Shortage:
    """One consumer's handling of a disk that is nearly full."""

    def __init__(self, store: Store, connection: sqlite3.Connection) -> None:
        self._store = store
        self._connection = connection
        self._next_warning = self._next_search = 0.0
        #: The receipts that a failed `settle` did record. The worker passes them again.
        self._recorded: set[Receipt] = set()

    def claim(self, write: Callable[[int, bool], Sequence[Delivery]], limit: int) -> Sequence[Delivery]:
        try:
            return write(limit, False)
        except DiskFull:
            self.relieve(is_idle=False)
            return shrinking(lambda most: write(most, True), limit)

    def settle(self, write: Callable[[Settled], list[Delivery]], outcomes: Settled) -> list[Delivery]:
        if self._store.space.is_low or self._recorded:
            return self._settle_sparingly(write, outcomes)
        try:
            return write(outcomes)
        except DiskFull:
            return self._settle_sparingly(write, outcomes)

    def _settle_sparingly(self, write: Callable[[Settled], list[Delivery]], outcomes: Settled) -> list[Delivery]:
        """Record outcomes with as little space as possible, and return the lost deliveries."""
        left = [(each, shorten(outcome)) for each, outcome in outcomes if each.receipt not in self._recorded]
        lost: list[Delivery] = []

        def record(most: int) -> int:
            lost.extend(write(left[:most]))
            self._recorded.update(each.receipt for each, _ in left[:most] if each not in lost)
            del left[:most]
            return most

        most = len(left)
        while left:
            self.relieve(is_idle=False)
            try:
                most = shrinking(record, min(2 * most, len(left)))
            except DiskFull:
                if not self.forget():
                    left[0] = (left[0][0], without_result(*left[0]))
                    deleting(self._connection, record, 1)
        self._recorded.clear()
        return lost

    def relieve(self, *, is_idle: bool) -> bool:
        """Delete some history if that helps this worker, or lets producers enqueue again. True: there may be more."""
        room = self._store.space.measure(self._connection)
        if room is None or not room.is_low:
            return False
        if time.monotonic() >= self._next_warning:
            self._next_warning = time.monotonic() + _WARN_EVERY
            _LOG.warning(
                "The disk is nearly full, so enqueues may be refused, finished jobs are deleted early, and errors "
                "are stored without tracebacks. Free some space. path=%s",
                self._store.path,
            )
        if room.is_critical:
            return self.forget()
        if not room.can_recover or (not is_idle and time.monotonic() < self._next_search):
            return False
        has_found = self._forget_jobs(now_ms() - (0 if is_idle else _FRESH_MS))
        self._next_search = 0.0 if has_found else time.monotonic() + _SEARCH_EVERY
        return has_found

    def forget(self) -> bool:
        """Delete some finished jobs, or else the records of some earlier attempts. False: there were none."""
        return self._forget_jobs(now_ms()) or deleting(self._connection, self._delete_runs, _AT_ONCE)

    def _forget_jobs(self, ended: int) -> bool:
        def delete(most: int) -> bool:
            with self._store.write(self._connection, size=most * 256):
                return pruning.prune_early(self._connection, ended, most) > 0

        return deleting(self._connection, delete, _AT_ONCE)

    def _delete_runs(self, most: int) -> bool:
        with self._store.write(self._connection, size=most * 256):
            return self._connection.execute(_DELETE_RUNS, (most,)).rowcount > 0


def shorten(outcome: Outcome) -> Outcome:
    """Return the outcome without its log and traceback. Those are in the worker's log."""
    if isinstance(outcome, Released):
        return outcome
    if outcome.run is not None and outcome.run.log:
        outcome = replace(outcome, run=replace(outcome.run, log=[]))
    if isinstance(outcome, Dead):
        return replace(outcome, error=without_frames(outcome.error, _ERROR_LENGTH))
    if isinstance(outcome, RetryIn) and outcome.message.error:
        error = without_frames(outcome.message.error, _ERROR_LENGTH)
        return replace(outcome, message=replace(outcome.message, error=error))
    return outcome


def without_result(delivery: Delivery, outcome: Outcome) -> Outcome:
    """Return the outcome with a note in place of its result, or a death if that is needed."""
    if not isinstance(outcome, Done) or len(outcome.result or b"") <= _ERROR_LENGTH:  # either would be larger
        return outcome
    if is_result_needed(delivery.message):
        dead = bury_result(f"{_NO_RESULT}.", outcome.run)
        _LOG.error("job set aside reason=%s job=%s error=%s", dead.reason, one_line(delivery.message.id), dead.error)
        return dead
    return replace(outcome, result=None, note=_NO_RESULT)
