"""Stores a worker's sums of tasks and its release, apart from its settles, so that a job costs no statement.

The sums are written once a second and when the worker stops. A worker that is killed loses those of its last seconds.
"""

import logging
import math
import time
from collections.abc import Sequence
from contextlib import suppress

from dibs.brokers.batches import DoneGroup
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.split_batch import Settled, SplitBatch, split
from dibs.brokers.tables.ledger import releases, task_sums
from dibs.errors import BrokerBusy, BrokerError, BrokerUnavailable, StoreGone
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.task_tally import TaskTally
from dibs.model.message import Delivery
from dibs.outcome import Run

_LOG = logging.getLogger("dibs.worker")

#: Seconds from a run to the write of its sums, and between two folds.
_WRITE_AFTER, _FOLD_EVERY = 1.0, 15.0
#: Seconds until a failed write is tried again.
_RETRY_AFTER = 10.0
_FOLD_LOCK = "sums of tasks"
#: An estimate of what one write stores.
_WRITE_BYTES = 8192


class Recorder:
    """Belongs to one consumer. `queue` is one of its queues, with the namespace."""

    def __init__(self, session: Session, queue: str) -> None:
        self._session = session
        self._jobs = session.jobs
        self._queue = queue
        self._tally = TaskTally()
        #: The worker's release and start, until they are stored.
        self._release: tuple[str, int] | None = None
        self._has_seen_release = False
        self._next_write = math.inf
        self._next_fold = 0.0
        self._has_warned = False

    def succeed(self, earlier: Recorder) -> None:
        """Take over the sums that a recorder with a lost connection has not stored."""
        self._tally, self._next_write = earlier._tally, earlier._next_write

    def count(self, batch: SplitBatch, lost: Sequence[Delivery]) -> None:
        """Count the runs of a committed settle, except for its lost deliveries."""
        if lost:
            ignored = {delivery.receipt for delivery in lost}
            batch = split([each for each in batch if each[0].receipt not in ignored])
        now, skew = self._jobs.now(), self._jobs.skew
        left: Settled = batch.other_runs
        if batch.first_runs:
            earliest = min(min(part.starts) for part in batch.parts if type(part) is DoneGroup) + skew
            if not self._tally.add_first_runs(batch.first_runs, earliest, now=now):
                left = batch
        self._tally.add_all(left, now=now, skew=skew)
        if self._next_write == math.inf:
            self._next_write = time.monotonic() + _WRITE_AFTER

    def count_interrupted(self, task: str | None, run: Run) -> None:
        """Count a run that ended without an outcome, as after an interruption at a checkpoint."""
        jobs = self._jobs
        self._tally.add(task, run.started + jobs.skew, run.ended + jobs.skew, is_failed=False, now=jobs.now())
        if self._next_write == math.inf:
            self._next_write = time.monotonic() + _WRITE_AFTER

    def see(self, snapshot: WorkerInfo) -> None:
        """Store the release of the first snapshot that has one."""
        if snapshot.release and not self._has_seen_release:
            self._has_seen_release = True
            self._release = snapshot.release, snapshot.started + self._jobs.skew
            self._next_write = 0.0
            self.maintain()

    @property
    def has_unwritten(self) -> bool:
        """Whether `maintain` has anything left to write."""
        return self._next_write < math.inf

    def maintain(self) -> None:
        """Write if it is time. Jobs do not depend on it, so a busy or full database only postpones it."""
        if time.monotonic() >= self._next_write:
            self._next_write = time.monotonic() + _RETRY_AFTER
            try:
                self._write()
            except BrokerUnavailable, StoreGone:
                raise
            except BrokerError as error:
                if not (self._has_warned or isinstance(error, BrokerBusy)):
                    self._has_warned = True
                    _LOG.warning("The sums of tasks could not be stored; trying again. error=%s", error)

    def close(self) -> None:
        """Try once to write the rest."""
        with suppress(BrokerError):  # closing the session reports a lasting fault
            self._write()

    def _write(self) -> None:
        session, connection = self._session, self._session.connection
        if self._tally or self._release:
            minutes = self._tally.take()
            try:
                with session.write(size=_WRITE_BYTES):
                    if self._release:
                        releases.add(connection, self._queue, *self._release)
                    if minutes:
                        task_sums.add(connection, self._queue, minutes)
                        self._fold()
            except BrokerError as error:
                if not session.is_uncertain(error):
                    self._tally.put_back(minutes)
                raise
        self._release, self._next_write = None, math.inf

    def _fold(self) -> None:
        connection, jobs = self._session.connection, self._jobs
        if time.monotonic() >= self._next_fold and jobs.try_lock(connection, _FOLD_LOCK):
            is_behind = task_sums.fold(connection, jobs.now())
            self._next_fold = 0.0 if is_behind else time.monotonic() + _FOLD_EVERY
