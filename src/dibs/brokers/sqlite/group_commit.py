"""Lets the concurrent sends of one process share a transaction and an fsync.

The thread that gets the turn stores the sends of all waiting threads. After a shared commit, it waits a moment for
those threads to return. A send that fails by its own fault, such as a taken id, is rolled back alone.

The fsync follows the commit. Meanwhile other processes can write, and an idle worker can start the job. A send
returns only after the fsync.
"""

import math
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

from dibs.brokers.sql import queue_list
from dibs.brokers.sql.rows import NewJobs
from dibs.brokers.sqlite.enqueueing import Inserter, choose_inserter, insert_each, outcome_of, uncertain
from dibs.brokers.sqlite.fast_path import FAULTS, INSERT_ONE, INSERTS, FastEnqueue
from dibs.brokers.sqlite.notifier import IdleWorkers
from dibs.brokers.sqlite.storage import deadlocks
from dibs.brokers.sqlite.storage.errors import UNKNOWN_HOLDER
from dibs.brokers.sqlite.storage.store import Store
from dibs.errors import BrokerBusy, BrokerError, DibsError, HandoverUncertain
from dibs.model.names import REMEMBERED_QUEUES
from dibs.process.deadlines import limited
from dibs.system.blocking import is_held

#: Seconds that the storing thread waits for each thread of the last commit. Each needs a third of that to return, one
#: after the other; a commit takes twice as long.
_TIMEOUT = 0.0001
#: Seconds after which a waiting thread checks by itself. The thread that should wake it may have been interrupted.
_POLL_EVERY = 0.1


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

    def __init__(self, store: Store, idle_workers: IdleWorkers, *, timeout: float) -> None:
        self._store = store
        self._idle_workers = idle_workers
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

    def send(self, pending: PendingWrite) -> None:
        """Return when the jobs are on disk, or raise the send's error."""
        try:
            try:
                if self.turn.acquire(blocking=False) or self._wait(pending):
                    if pending.is_inserted and not pending.is_over and self._has_committed(pending):
                        self._finish([pending])
                    elif not (pending.is_over or self._store_alone(pending)):
                        self._store_all(pending)
            finally:
                self._leave(pending)
        except BaseException:
            self._leave(pending)  # the first call may have been interrupted
            raise
        if pending.follower is not None:
            _wake(pending.follower)
        if pending.error is not None:
            raise pending.error

    def _wait(self, pending: PendingWrite) -> bool:
        """Wait until another thread has stored this send. True: this thread has the turn instead."""
        deadline = time.monotonic() + limited(self._timeout)
        check_at = time.monotonic() + deadlocks.TIMEOUT
        pending.bell = threading.Lock()
        pending.bell.acquire()
        self._waiting.append(pending)
        if len(self._waiting) >= self._crowd - 1:
            _ring(self._gathered)
        while not pending.is_over:
            if self.turn.acquire(blocking=False):
                return True
            if time.monotonic() >= check_at:  # the thread that has the turn may be waiting for this one
                check_at = math.inf
                self._refuse_deadlock(pending)
            left = deadline - time.monotonic()
            if left <= 0:
                self._withdraw(pending)
            pending.bell.acquire(timeout=min(left, _POLL_EVERY))
        return False

    def _leave(self, pending: PendingWrite) -> None:
        """Pass the turn on if this thread has it. No thread may store a send that has failed for its caller."""
        if self._waiting and not pending.is_over:
            with suppress(ValueError):
                self._waiting.remove(pending)
        if is_held(self.turn):
            self.turn.release()
            if self._waiting:  # they arrived meanwhile; a later send finds the turn free
                self._call_next()

    def _refuse_deadlock(self, pending: PendingWrite) -> None:
        try:
            deadlocks.refuse_deadlock(self._store.path)
        except deadlocks.Deadlock as error:
            pending.error = error  # another thread may have gathered it, and must not store it later
            raise

    def _call_next(self) -> None:
        """Wake the first waiting thread, which may get the turn."""
        try:
            _wake(self._waiting[0])
        except IndexError:
            return

    def _withdraw(self, pending: PendingWrite) -> None:
        try:
            self._waiting.remove(pending)
        except ValueError:
            raise HandoverUncertain(
                f"Another thread has been storing these jobs in {self._store.path} for {self._timeout:g} s and "
                "has not finished. Enqueue them again with the same ids.",
                ids=pending.jobs.ids,
            ) from None
        raise BrokerBusy(
            f"Other threads kept {self._store.path} busy for {self._timeout:g} s: nothing was stored. "
            + UNKNOWN_HOLDER
        )

    def _store_alone(self, pending: PendingWrite) -> bool:
        """Store a single plain job with one statement, if no other thread is sending. False: it is not stored."""
        if self._crowd > 1 or self._waiting or len(pending.jobs.messages) > 1 or not pending.jobs.fast_rows:
            return False
        if not self._known_queues.issuperset(pending.jobs.queues):
            return False
        ((shared, own),) = pending.jobs.fast_rows
        try:
            if not self._store.run_alone(self._connection, INSERT_ONE, (*shared, *own), size=pending.jobs.size):
                return False
            self._finish([pending])
        except FAULTS as error:
            raise FastEnqueue(self._connection).explain(error, pending.jobs, str(self._store.path)) from error
        except DibsError as error:
            pending.error = outcome_of(pending.jobs, self._store.path, error)
        finally:
            self._crowd += len(self._waiting)
        return True

    def _store_all(self, mine: PendingWrite) -> None:
        """Store all waiting sends, in one transaction."""
        batch = self._gather(mine)
        try:
            queues = set().union(*(pending.jobs.queues for pending in batch)) - self._known_queues
            size = sum(pending.jobs.size for pending in batch)
            inserter = choose_inserter(self._connection, [pending.jobs for pending in batch])
            with self._store.write(self._connection, size=size, is_enqueue=True):
                queue_list.add(self._connection, queues)
                self._insert(inserter, [each for each in batch if not isinstance(each.error, deadlocks.Deadlock)])
                for pending in batch:
                    pending.is_inserted = pending.error is None
            if len(self._known_queues) > REMEMBERED_QUEUES:
                self._known_queues.clear()
            self._known_queues |= queues
            self._finish(batch)
        except deadlocks.Deadlock:
            raise  # the other threads take the turn themselves
        except DibsError as error:
            for pending in batch:
                pending.error = pending.error or outcome_of(pending.jobs, self._store.path, error)
        self._crowd = len(batch) + len(self._waiting)
        for pending, follower in pairwise(batch):
            pending.follower = follower
        for pending in batch:
            pending.is_over = True

    def _finish(self, batch: Sequence[PendingWrite]) -> None:
        """Wake workers for the committed jobs, and sync them to the disk."""
        for pending in batch:
            if pending.error is None:
                self._idle_workers.wake(pending.jobs.queues, len(pending.jobs.messages))
        try:
            self._store.sync(self._connection)
        except (OSError, BrokerError) as error:
            for pending in batch:
                pending.error = pending.error or uncertain(pending.jobs, self._store.path, error)

    def _has_committed(self, pending: PendingWrite) -> bool:
        """Tell whether a send is stored although the storing thread was interrupted."""
        # A merge can be repeated.
        stored = [job_id for job_id in pending.jobs.ids if job_id not in pending.jobs.merged]
        with self._store.read():
            return bool(INSERTS.find_taken(self._connection, stored[:1]))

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
                pending = self._waiting.popleft()
                if pending is not mine:
                    batch.append(pending)
        return batch

    def _insert(self, inserter: Inserter, batch: Sequence[PendingWrite]) -> None:
        sends, path = [pending.jobs for pending in batch], self._store.path
        if len(sends) == 1 and len(sends[0].messages) == 1:  # one job needs no savepoint
            try:
                inserter.enqueue(sends)
            except FAULTS as error:
                raise inserter.explain(error, sends[0], str(path)) from error
            return
        for pending, refusal in zip(batch, insert_each(self._connection, inserter, sends, path), strict=True):
            if refusal is not None:
                pending.error = refusal
        if len(batch) == 1 and batch[0].error is not None:
            raise batch[0].error


def _wake(pending: PendingWrite) -> None:
    if pending.bell is not None:
        _ring(pending.bell)


def _ring(bell: threading.Lock) -> None:
    """Release a lock that a thread may be waiting for. Safe to call twice."""
    try:
        bell.release()
    except RuntimeError:
        return
