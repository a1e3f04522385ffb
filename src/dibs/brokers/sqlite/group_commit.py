"""Lets the concurrent sends of one process share a transaction and an fsync.

The thread that gets the turn stores the sends of all waiting threads. After a shared commit, it waits a moment for
those threads to return. A send that fails by its own fault, such as a taken id, is rolled back alone.

The fsync follows the commit. Meanwhile other processes can write, and an idle worker can start the job. A send
returns only after the fsync.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

from dibs.brokers.sql import queue_list
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sqlite.enqueueing import Insert, choose_insert, insert_each, outcome_of, transitions, uncertain
from dibs.brokers.sqlite.fast_path import FAULTS, INSERT_ONE
from dibs.brokers.sqlite.notifier import IdleWorkers
from dibs.brokers.sqlite.session import job_table
from dibs.brokers.sqlite.storage import deadlocks
from dibs.brokers.sqlite.storage.store import Store
from dibs.errors import BrokerBusy, BrokerError, DibsError, HandoverUncertain
from dibs.model.names import REMEMBERED_QUEUES
from dibs.system.blocking import is_held

#: Seconds that the storing thread waits for each thread of the last commit. Each needs a third of that to return, one
#: after the other; a commit takes twice as long.
_TIMEOUT = 0.0001
#: Seconds after which a waiting thread checks by itself. The thread that should wake it may have been interrupted.
_LOOK_EVERY = 0.1


class PendingWrite:
    """One send, and its result."""

    __slots__ = ("bell", "error", "follower", "is_inserted", "is_over", "jobs")

    def __init__(self, jobs: NewJobs) -> None:
        self.jobs = jobs
        #: Its transaction was about to commit. The storing thread may have been interrupted then.
        self.is_inserted = False
        self.is_over = False
        self.error: DibsError | None = None
        #: Released to wake its thread.
        self.bell: threading.Lock | None = None
        #: The next send of the same commit. Each thread wakes the next one. If all were woken at once, they would
        #: compete for the GIL, and 16 threads would send an eighth less.
        self.follower: PendingWrite | None = None


class GroupCommit:
    """The sends of one process. Shared by its threads."""

    def __init__(self, store: Store, board: IdleWorkers, *, timeout: float) -> None:
        self._store = store
        self._board = board
        self._timeout = timeout
        self._connection = store.connect(synchronous="NORMAL", is_hasty=True)
        #: Held by the thread that stores.
        self.turn = threading.RLock()
        self._waiting: deque[PendingWrite] = deque()
        #: The number of sends at the last commit: the stored ones, and those that had arrived meanwhile.
        self._crowd = 1
        #: Released when that many sends are waiting, and held otherwise.
        self._gathered = threading.Lock()
        self._gathered.acquire()
        self._known_queues: set[str] = set()

    def send(self, handover: PendingWrite) -> None:
        """Return when the jobs are on disk, or raise the send's error."""
        try:
            try:
                if self.turn.acquire(blocking=False) or self._wait(handover):
                    if handover.is_inserted and not handover.is_over and self._has_committed(handover):
                        self._finish([handover])
                    elif not (handover.is_over or self._store_alone(handover)):
                        self._store_all(handover)
            finally:
                self._leave(handover)
        except BaseException:
            self._leave(handover)  # the first call may have been interrupted
            raise
        if handover.follower is not None:
            _wake(handover.follower)
        if handover.error is not None:
            raise handover.error

    def _wait(self, handover: PendingWrite) -> bool:
        """Wait until another thread has stored this send. True: this thread has the turn instead."""
        deadline = time.monotonic() + self._timeout
        check_at = time.monotonic() + deadlocks.TIMEOUT
        handover.bell = threading.Lock()
        handover.bell.acquire()
        self._waiting.append(handover)
        if len(self._waiting) >= self._crowd - 1:
            _ring(self._gathered)
        while not handover.is_over:
            if self.turn.acquire(blocking=False):
                return True
            if time.monotonic() >= check_at:  # the thread that has the turn may be waiting for this one
                check_at = math.inf
                self._refuse_deadlock(handover)
            left = deadline - time.monotonic()
            if left <= 0:
                self._withdraw(handover)
            handover.bell.acquire(timeout=min(left, _LOOK_EVERY))
        return False

    def _leave(self, handover: PendingWrite) -> None:
        """Pass the turn on if this thread has it. No thread may store a send that has failed for its caller."""
        if self._waiting and not handover.is_over:
            with suppress(ValueError):
                self._waiting.remove(handover)
        if is_held(self.turn):
            self.turn.release()
            if self._waiting:  # they arrived meanwhile; a later send finds the turn free
                self._call_next()

    def _refuse_deadlock(self, handover: PendingWrite) -> None:
        try:
            deadlocks.refuse_deadlock(self._store.path)
        except deadlocks.Deadlock as error:
            handover.error = error  # another thread may have gathered it, and must not store it later
            raise

    def _call_next(self) -> None:
        """Wake the first waiting thread, which may get the turn."""
        try:
            _wake(self._waiting[0])
        except IndexError:
            return

    def _withdraw(self, handover: PendingWrite) -> None:
        try:
            self._waiting.remove(handover)
        except ValueError:
            raise HandoverUncertain(
                f"Another thread has been storing these jobs in {self._store.path} for {self._timeout:g} s and "
                "has not finished. Enqueue them again with the same ids.",
                ids=handover.jobs.ids,
            ) from None
        raise BrokerBusy(
            f"Other threads of this process kept {self._store.path} busy for {self._timeout:g} s: nothing was stored."
        )

    def _store_alone(self, handover: PendingWrite) -> bool:
        """Store a single plain job with one statement, if no other thread is sending. False: it is not stored."""
        if self._crowd > 1 or self._waiting or len(handover.jobs.messages) > 1 or not handover.jobs.plain:
            return False
        if not self._known_queues.issuperset(handover.jobs.queues):
            return False
        ((shared, own),) = handover.jobs.plain
        try:
            if not self._store.run_alone(self._connection, INSERT_ONE, (*shared, *own), size=handover.jobs.size):
                return False
            self._finish([handover])
        except FAULTS as error:
            raise transitions(self._connection).explain(error, handover.jobs, str(self._store.path)) from error
        except DibsError as error:
            handover.error = outcome_of(handover.jobs, self._store.path, error)
        finally:
            self._crowd += len(self._waiting)
        return True

    def _store_all(self, mine: PendingWrite) -> None:
        """Store all waiting sends, in one transaction."""
        batch = self._gather(mine)
        try:
            queues = set().union(*(handover.jobs.queues for handover in batch)) - self._known_queues
            size = sum(handover.jobs.size for handover in batch)
            insert = choose_insert(self._connection, [handover.jobs for handover in batch])
            with self._store.write(self._connection, size=size, is_enqueue=True):
                queue_list.add(self._connection, queues)
                self._insert(insert, [each for each in batch if not isinstance(each.error, deadlocks.Deadlock)])
                for handover in batch:
                    handover.is_inserted = handover.error is None
            if len(self._known_queues) > REMEMBERED_QUEUES:
                self._known_queues.clear()
            self._known_queues |= queues
            self._finish(batch)
        except deadlocks.Deadlock:
            raise  # the other threads take the turn themselves
        except DibsError as error:
            for handover in batch:
                handover.error = handover.error or outcome_of(handover.jobs, self._store.path, error)
        self._crowd = len(batch) + len(self._waiting)
        for handover, follower in pairwise(batch):
            handover.follower = follower
        for handover in batch:
            handover.is_over = True

    def _finish(self, batch: Sequence[PendingWrite]) -> None:
        """Wake workers for the committed jobs, and sync them to the disk."""
        for handover in batch:
            if handover.error is None:
                self._board.wake(handover.jobs.queues, len(handover.jobs.messages))
        try:
            self._store.sync(self._connection)
        except (OSError, BrokerError) as error:
            for handover in batch:
                handover.error = handover.error or uncertain(handover.jobs, self._store.path, error)

    def _has_committed(self, handover: PendingWrite) -> bool:
        """Tell whether a send is stored although the storing thread was interrupted."""
        # A merge can be repeated.
        stored = [job_id for job_id in handover.jobs.ids if job_id not in handover.jobs.merged]
        with self._store.read():
            return bool(job_table().find_taken(self._connection, stored[:1]))

    def _gather(self, mine: PendingWrite) -> list[PendingWrite]:
        """Take the waiting sends. Wait briefly for the threads of the last commit, which are about to return."""
        if self._crowd > 1:
            self._gathered.acquire(blocking=False)  # it may have been rung while no thread waited
            missing = self._crowd - 1 - len(self._waiting)
            if missing > 0:
                self._gathered.acquire(timeout=missing * _TIMEOUT)
        batch = [mine]
        with suppress(IndexError):  # the last one has just left
            while self._waiting:
                handover = self._waiting.popleft()
                if handover is not mine:
                    batch.append(handover)
        return batch

    def _insert(self, insert: Insert, batch: Sequence[PendingWrite]) -> None:
        sends, path = [handover.jobs for handover in batch], self._store.path
        if len(sends) == 1 and len(sends[0].messages) == 1:  # one job needs no savepoint
            try:
                insert(sends)
            except FAULTS as error:
                raise transitions(self._connection).explain(error, sends[0], str(path)) from error
            return
        for handover, refusal in zip(batch, insert_each(self._connection, insert, sends, path), strict=True):
            if refusal is not None:
                handover.error = refusal
        if len(batch) == 1 and batch[0].error is not None:
            raise batch[0].error


def _wake(handover: PendingWrite) -> None:
    if handover.bell is not None:
        _ring(handover.bell)


def _ring(bell: threading.Lock) -> None:
    """Release a lock that a thread may be waiting for. Safe to call twice."""
    try:
        bell.release()
    except RuntimeError:
        return
