"""Handing over: concurrent sends of one process share a transaction, and an fsync.

Whoever gets the turn stores what all others have lined up meanwhile; one who has just stored along with others waits
a moment for them to come back. A send that fails by its own fault (a taken id) is undone alone.

The fsync comes behind the commit, not within it: meanwhile others may write, and an idle worker begins the job. Who
hands over is told that it is stored when it is on the disk.
"""

from __future__ import annotations

import json
import math
import sqlite3
import threading
import time
from collections import Counter, deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby, pairwise
from pathlib import Path

from dibs.brokers.sqlite import deadlocks, rows
from dibs.brokers.sqlite.errors import FAULTS, is_uncertain
from dibs.brokers.sqlite.gate import merges, parking
from dibs.brokers.sqlite.notifier import IdleWorkers
from dibs.brokers.sqlite.store import Store
from dibs.errors import BrokerBusy, BrokerError, DibsError, HandoverUncertain, JobExists, UsageError
from dibs.model.message import Message

#: Seconds for which one who stores waits for each of those who stored a moment ago. They need a third of that to come
#: back, one after the other; a commit takes twice as long.
_TIMEOUT = 0.0001
#: Seconds after which one who waits looks by himself: an interrupt may have hit the one who was to wake him.
_LOOK_EVERY = 0.1

ADD_QUEUE = "INSERT OR IGNORE INTO dibs_queues (name) VALUES (?)"
# Served by the unique index of dibs_jobs.id. The plus sign hides the column's type from a caller's converters.
_TAKEN = "SELECT +id FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))"


class PendingWrite:
    """What one call hands over, and what came of it."""

    __slots__ = (
        "bell",
        "error",
        "follower",
        "is_inserted",
        "is_over",
        "merged",
        "messages",
        "new",
        "others",
        "queues",
        "size",
    )

    def __init__(
        self,
        messages: Sequence[Message],
        queues: set[str],
        size: int,
        *,
        new: Sequence[rows.Alike] = (),
        others: Sequence[rows.JobRow] = (),
    ) -> None:
        self.messages = messages
        #: All of them as `rows.to_new` made them, or none.
        self.new = new
        #: Else all of them as `rows.to_row` did.
        self.others = others
        #: See `Merged`.
        self.merged: dict[str, str] = {}
        self.queues = queues
        self.size = size
        #: Its transaction was about to commit. Who stored it may have been interrupted then.
        self.is_inserted = False
        self.is_over = False
        self.error: DibsError | None = None
        #: While its thread waits: released to wake it.
        self.bell: threading.Lock | None = None
        #: Stored along with it, and the next to be told so. Each thread wakes the one behind it: woken all at once,
        #: they would wait for the interpreter, too, and 16 hand over an eighth less.
        self.follower: PendingWrite | None = None

    @property
    def ids(self) -> list[str]:
        """The jobs' ids, in order."""
        return [message.id for message in self.messages]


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
        #: How many there were at the last commit: those that were stored, and those that had come meanwhile.
        self._crowd = 1
        #: Released when as many wait as that; held at other times.
        self._gathered = threading.Lock()
        self._gathered.acquire()
        self._known_queues: set[str] = set()

    def send(self, handover: PendingWrite) -> None:
        """Return when it is on disk, or raise what is wrong with it."""
        if self.turn.acquire(blocking=False) or self._wait(handover):
            try:
                if handover.is_inserted and not handover.is_over and self._has_committed(handover):
                    self._finish([handover])
                elif not (handover.is_over or self._store_alone(handover)):
                    self._store_all(handover)
            finally:
                self.turn.release()
                if self._waiting:  # those that came meanwhile; who comes from now on finds the turn free
                    self._call_next()
        if handover.follower is not None:
            _wake(handover.follower)
        if handover.error is not None:
            raise handover.error

    def _wait(self, handover: PendingWrite) -> bool:
        """Wait for others to store this; True: it is this thread's turn to do so."""
        deadline = time.monotonic() + self._timeout
        check_at = time.monotonic() + deadlocks.TIMEOUT
        handover.bell = threading.Lock()
        handover.bell.acquire()
        try:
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
        except BaseException:  # like Ctrl-C: to its caller it is not handed over, so that nobody is to store it
            with suppress(ValueError):
                self._waiting.remove(handover)
            raise
        return False

    def _refuse_deadlock(self, handover: PendingWrite) -> None:
        try:
            deadlocks.refuse_deadlock(self._store.path)
        except deadlocks.Deadlock as error:
            handover.error = error  # another thread may have gathered it, and must not store it later
            raise

    def _call_next(self) -> None:
        """Wake the first of those that wait, whose turn it may be."""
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
                ids=handover.ids,
            ) from None
        raise BrokerBusy(
            f"Other threads of this process kept {self._store.path} busy for {self._timeout:g} s: nothing was stored."
        )

    def _store_alone(self, handover: PendingWrite) -> bool:
        """Store one job of the common form while nobody else is about; False: it is not stored yet."""
        if self._crowd > 1 or self._waiting or len(handover.messages) > 1 or not handover.new:
            return False
        if not self._known_queues.issuperset(handover.queues):
            return False
        ((shared, own),) = handover.new
        try:
            if self._store.run_alone(self._connection, rows.INSERT_ONE, (*shared, *own), size=handover.size) is None:
                return False
            self._finish([handover])
        except FAULTS as error:
            raise _fault(self._connection, handover, self._store.path, error) from error
        except DibsError as error:
            handover.error = outcome_of(handover, self._store.path, error)
        finally:
            self._crowd += len(self._waiting)
        return True

    def _store_all(self, mine: PendingWrite) -> None:
        """Store everything that waits, in one transaction."""
        batch = self._gather(mine)
        try:
            queues = set().union(*(handover.queues for handover in batch)) - self._known_queues
            size = sum(handover.size for handover in batch)
            with self._store.write(self._connection, size=size, is_enqueue=True):
                for name in queues:
                    self._connection.execute(ADD_QUEUE, (name,))
                self._insert([each for each in batch if not isinstance(each.error, deadlocks.Deadlock)])
                for handover in batch:
                    handover.is_inserted = handover.error is None
            self._known_queues |= queues
            self._finish(batch)
        except deadlocks.Deadlock:
            raise  # the other threads take the turn themselves
        except DibsError as error:
            for handover in batch:
                handover.error = handover.error or outcome_of(handover, self._store.path, error)
        self._crowd = len(batch) + len(self._waiting)
        for handover, follower in pairwise(batch):
            handover.follower = follower
        for handover in batch:
            handover.is_over = True

    def _finish(self, batch: Sequence[PendingWrite]) -> None:
        """Wake workers for what was committed, and see it to the disk."""
        for handover in batch:
            if handover.error is None:
                self._board.wake(handover.queues, len(handover.messages))
        try:
            self._store.sync(self._connection)
        except (OSError, BrokerError) as error:
            for handover in batch:
                handover.error = handover.error or _doubt(handover, self._store.path, error)

    def _has_committed(self, handover: PendingWrite) -> bool:
        """Tell whether it is stored, though who did so was interrupted."""
        stored = [job_id for job_id in handover.ids if job_id not in handover.merged]  # a merge can be repeated
        with self._store.read():
            return self._connection.execute(_TAKEN, (json.dumps(stored[:1]),)).fetchone() is not None

    def _gather(self, mine: PendingWrite) -> list[PendingWrite]:
        """Take what waits. Where others were about a moment ago they are waited for: they come back just now."""
        if self._crowd > 1:
            self._gathered.acquire(blocking=False)  # it may have been rung while nobody listened
            missing = self._crowd - 1 - len(self._waiting)
            if missing > 0:
                self._gathered.acquire(timeout=missing * _TIMEOUT)
        batch = [mine]
        while self._waiting:
            handover = self._waiting.popleft()
            if handover is not mine:
                batch.append(handover)
        return batch

    def _insert(self, batch: Sequence[PendingWrite]) -> None:
        alone = batch[0] if len(batch) == 1 else None
        if alone is not None and len(alone.messages) == 1:
            try:
                _write(self._connection, batch)
            except FAULTS as error:
                raise _fault(self._connection, alone, self._store.path, error) from error
            return
        if alone is None:
            self._connection.execute("SAVEPOINT handovers")
            try:
                _write(self._connection, batch)
            except FAULTS:
                self._connection.execute("ROLLBACK TO handovers")  # one of them is at fault: each by itself
            else:
                self._connection.execute("RELEASE handovers")
                return
        for handover in batch:
            insert(self._connection, handover, path=self._store.path)
        if alone is not None and alone.error is not None:
            raise alone.error


def _wake(handover: PendingWrite) -> None:
    if handover.bell is not None:
        _ring(handover.bell)


def _ring(bell: threading.Lock) -> None:
    """Release a lock that somebody may be waiting to acquire; twice is as good as once."""
    try:
        bell.release()
    except RuntimeError:
        return


def insert(connection: sqlite3.Connection | sqlite3.Cursor, handover: PendingWrite, *, path: Path) -> None:
    """Insert all of it, or nothing and note why. The transaction goes on either way."""
    connection.execute("SAVEPOINT handover")
    try:
        _write(connection, [handover])
    except FAULTS as error:
        connection.execute("ROLLBACK TO handover")
        handover.error = _fault(connection, handover, path, error)
        handover.error.__cause__ = error
    connection.execute("RELEASE handover")


def _write(connection: sqlite3.Connection | sqlite3.Cursor, batch: Sequence[PendingWrite]) -> None:
    """Insert what is handed over, in this order."""
    for is_new, alike in groupby(batch, lambda handover: bool(handover.new)):
        if is_new:
            rows.insert_new(connection, [each for handover in alike for each in handover.new])
        else:
            for handover in alike:
                rows.insert(connection, handover.others)
                handover.merged = parking.admit(connection, handover.messages)
                merges.store(connection, handover.merged)
                stored = [message for message in handover.messages if message.id not in handover.merged]
                rows.store_bodies(connection, stored)
                rows.store_tags(connection, stored)


def outcome_of(handover: PendingWrite, path: Path, error: DibsError) -> DibsError:
    """Return the error of a commit, or the doubt in which it leaves those who hand over."""
    is_doubtful = isinstance(error, BrokerError) and is_uncertain(error)
    return _doubt(handover, path, error.__cause__) if is_doubtful else error


def _doubt(handover: PendingWrite, path: Path, cause: BaseException | None) -> HandoverUncertain:
    doubt = HandoverUncertain(
        f"The disk of {path} failed during a commit ({cause}), so the jobs may or may not be stored. "
        "Check the system log and the free space, then enqueue them again with the same ids.",
        ids=handover.ids,
    )
    doubt.__cause__ = cause
    return doubt


def _fault(
    connection: sqlite3.Connection | sqlite3.Cursor, handover: PendingWrite, path: Path, error: Exception
) -> DibsError:
    """Return what is wrong with the messages themselves."""
    if getattr(error, "sqlite_errorcode", None) != sqlite3.SQLITE_CONSTRAINT_UNIQUE:
        return UsageError(f"A message has a field of a wrong type or size: {error}. Nothing was stored.")
    ids = handover.ids
    taken = {job_id for (job_id,) in connection.execute(_TAKEN, (json.dumps(ids),))}
    twice = {job_id for job_id, count in Counter(ids).items() if count > 1}
    names = sorted(taken | twice)
    listed = ", ".join(names[:5]) + (f" and {len(names) - 5} more" if len(names) > 5 else "")
    how = "already in use" if taken else "given twice in one call"
    return JobExists(f"Job ids {how} in {path}: {listed}. Nothing was stored.", ids=names)
