"""Registers a worker, watches the other workers, and recovers the jobs of dead ones. See `liveness.py`.

A worker holds a dead worker's lock during the recovery, so two never recover the same one. A lock file that is
missing, replaced or another user's proves nothing: such a worker is reported and keeps its jobs. If it is alive, it
creates the file again.
"""
# ruff: noqa: S608 -- built from constants

import logging
import os
import sqlite3
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from dibs.brokers.sql import workers
from dibs.brokers.sql.engine import Session
from dibs.brokers.sql.transitions import Departure, Transaction, transaction
from dibs.brokers.sql.workers import CLAIM_BITS, Worker, receipts_of
from dibs.brokers.sqlite.liveness import HELD, Liveness, declare_dead, examine, lock_path, snapshot_path
from dibs.brokers.sqlite.notifier import CANCELS, WORKERS, IdleWorkers, fifo_path
from dibs.brokers.sqlite.storage.permissions import make_directory, make_file
from dibs.brokers.sqlite.storage.space import shrinking
from dibs.brokers.sqlite.storage.store import Store
from dibs.brokers.sqlite.storage.wal_checkpoints import WAL_BYTES, wal_bytes
from dibs.brokers.tables.states import RUNNING
from dibs.errors import BrokerBusy, BrokerError, StoreGone
from dibs.model.message import now_ms
from dibs.system.fifos import REPORTS_DEATHS, FifoWatch, poke
from dibs.system.identity import boot_id
from dibs.system.locks import take_presence

_LOG = logging.getLogger("dibs.sqlite")

#: Seconds between two checks of all workers.
_CHECK_EVERY = 5.0 if REPORTS_DEATHS else 0.25
#: The same after a worker's FIFO was closed, and for how long. Its lock is released a moment later, or another worker
#: is recovering it.
_CHECK_SOON, _HURRY = 0.02, 1.0

#: How many workers watch each one.
_NEIGHBOURS = 2

_SET_LOCK = "UPDATE dibs_workers SET liveness = ? WHERE id = ?"
_IS_LISTED = "SELECT 1 FROM dibs_workers WHERE id = ? AND started = ?"
# Served by dibs_running. Receipts below the first worker's belong to `dibs move`.
_UNREGISTERED = f"""
SELECT DISTINCT receipt >> ?1 FROM dibs_jobs
WHERE state = {RUNNING} AND receipt >= 1 << ?1 AND receipt >> ?1 NOT IN (SELECT id FROM dibs_workers)
"""
_RUNNING = f"SELECT seq, receipt FROM dibs_jobs WHERE state = {RUNNING} AND receipt BETWEEN ? AND ?"


class RegisteredWorker:
    """One worker among the others of its database. Used by one thread."""

    def __init__(
        self,
        store: Store,
        connection: sqlite3.Connection,
        session: Session,
        idle_workers: IdleWorkers,
        queues: Sequence[str],
    ) -> None:
        self._store = store
        self._connection = connection
        self._session = session
        self._idle_workers = idle_workers
        self._next_check = self._hurry_until = 0.0
        self._reported: set[int] = set()
        self._started = now_ms()
        with transaction(session) as changing:
            changing.add_queues(queues)
            self.id, self.slot, self.lock = self._register(queues)
            idle_workers.clear(self.slot)  # its last worker may have been killed while idle
        try:
            with store.read():
                # After the commit: an earlier check by another worker finds the lock taken.
                self._ring = PeerMonitor(store.directory, self.id)
        except BrokerError:
            os.close(self.lock)
            raise
        self._tell_predecessors(self.id)

    def fileno(self) -> int:
        """Return a descriptor that is readable when `maintain` has work, or a job may be ready."""
        return self._ring.fileno()

    def keep_open(self) -> Sequence[int]:
        """Return the descriptors that show the worker as alive while any process has them open."""
        return (self.lock, *self._ring.keep_open())

    def timeout(self) -> float:
        """Return the seconds until `maintain` must check all workers again."""
        return max(0.0, self._next_check - time.monotonic())

    def maintain(self) -> bool:
        """Read the FIFO, and check all other workers if it is time.

        Returns whether to read the cancel requests: after a wake-up for one, and at each periodic check.
        """
        news = self._ring.drain()
        is_time = time.monotonic() >= self._next_check
        if news.has_changed or news.has_gone or is_time:
            if news.has_gone:
                self._hurry_until = time.monotonic() + _HURRY
            self._next_check = 0.0  # in case this check fails: a death is reported only once
            self._check()
        return news.has_cancels or is_time

    def requeue_orphans(self, held: Collection[tuple[int, int]]) -> None:
        """Requeue the running jobs that no worker holds, as after a restore. `held` has this worker's receipts.

        SQLite's online restore replaces all rows while the files stay the same. It can remove the row of a live
        worker, and bring back jobs as running that have ended since the backup.
        """
        with self._store.read():
            orphans = set(self._connection.execute(_RUNNING, receipts_of(self.id))).difference(held)
            for (worker,) in self._connection.execute(_UNREGISTERED, (CLAIM_BITS,)).fetchall():
                if not _is_locked(lock_path(self._store.directory, worker)):
                    orphans.update(self._connection.execute(_RUNNING, receipts_of(worker)))
        if not orphans:
            return
        with transaction(self._session, size=len(orphans) * 256) as changing:
            requeued = changing.requeue_orphans(orphans)
        if requeued:
            _LOG.warning("Running jobs had no worker, as after a restore, and were requeued. jobs=%d", requeued)

    def leave(self) -> None:
        """Requeue the worker's jobs at no cost to them, and remove it.

        If the file cannot be written, the lock is still released, and other workers recover the jobs as after a
        crash. A file that is gone is not logged, because it is the reason why the worker stops.
        """
        try:
            self._remove(self.id, self.slot, lambda changing, most: changing.leave(self.id, most))
            self._tell_predecessors(self.id)
            _remove_files(self._store.directory, self.id)
        except StoreGone:
            return
        except BrokerError as error:
            _LOG.warning("A worker could not give back its jobs, others will take them over: error=%s", error)
        finally:
            self._ring.close()
            os.close(self.lock)

    def _register(self, queues: Sequence[str]) -> tuple[int, int, int]:
        """Insert the row and lock its file. Return the id, the slot and the lock.

        An id whose lock is taken belongs to an earlier database of this name, and is skipped.
        """
        while True:
            worker, slot = workers.register(self._connection, queues, started=self._started, boot=boot_id())
            descriptor = _lock(lock_path(self._store.directory, worker))
            if descriptor is None:
                workers.remove(self._connection, worker)
                continue
            self._connection.execute(_SET_LOCK, (_identity(descriptor), worker))
            return worker, slot, descriptor

    def _check(self) -> None:
        """Recover the dead workers, and watch the next live ones."""
        self._store.check(self._connection)
        with self._store.read():
            if self._connection.execute(_IS_LISTED, (self.id, self._started)).fetchone() is None:
                raise StoreGone(  # no other worker would notice this one's death
                    f"{self._store.path} no longer lists this worker. This happens when a backup is restored into a "
                    "database that is in use. Restart the worker."
                )
        if not self._has_lock_file():
            self._renew_lock()
        others = self._others()
        self._ring.watch(_neighbours(self.id, others))  # first, so that any later death is reported
        taken_over = [worker for worker in others if self._examine(worker)]
        if taken_over:
            self._ring.watch(_neighbours(self.id, self._others()))
            self._hurry_until = time.monotonic() + _HURRY  # a death since the check is not reported
        now = time.monotonic()
        self._next_check = now + (_CHECK_SOON if now < self._hurry_until else _CHECK_EVERY)
        if wal_bytes(self._store.path) > WAL_BYTES:
            # The connections of `enqueue_in` make no checkpoints, and their writes are not counted. An empty
            # transaction of this size makes a checkpoint due.
            with suppress(BrokerBusy), self._store.write(self._connection, size=WAL_BYTES):
                pass

    def _has_lock_file(self) -> bool:
        try:
            found = lock_path(self._store.directory, self.id).stat()
        except OSError:
            return False
        return f"{found.st_dev}:{found.st_ino}" == _identity(self.lock)

    def _renew_lock(self) -> None:
        """Create and lock a new file, because the old one is gone.

        The executors keep the old one. If this worker dies from now on, its recovery does not wait for them.
        """
        with self._store.read():
            make_directory(self._store.directory, self._store.path)
            descriptor = _lock(lock_path(self._store.directory, self.id))
        if descriptor is None:
            return  # another process is checking it; try again next time
        try:
            with self._store.write(self._connection):
                self._connection.execute(_SET_LOCK, (_identity(descriptor), self.id))
        except BaseException:
            os.close(descriptor)
            raise
        old, self.lock = self.lock, descriptor
        os.close(old)
        _LOG.warning(
            "This worker's lock file was removed or replaced, so it created a new one. Until it restarts, "
            "new jobs and its own death may be noticed seconds late. worker=%d lock=%s",
            self.id,
            lock_path(self._store.directory, self.id),
        )

    def _others(self) -> list[Worker]:
        with self._store.read():
            return [worker for worker in workers.read_all(self._connection) if worker.id != self.id]

    def _examine(self, worker: Worker) -> bool:
        """Recover a worker if it is dead, and tell whether that was done."""
        with examine(self._store.directory, worker) as liveness:
            if liveness is Liveness.DEAD:
                return self._take_over(worker)
        is_new = liveness is Liveness.UNKNOWN and worker.id not in self._reported
        if is_new and any(other.id == worker.id for other in self._others()):  # else it has just stopped
            self._reported.add(worker.id)
            _LOG.warning(
                "Nobody can tell whether a worker lives: its lock file is missing, replaced or unreadable. It "
                "keeps its jobs until it stops. worker=%d host=%s pid=%d lock=%s If it is dead, run: %s",
                worker.id,
                worker.host,
                worker.pid,
                lock_path(self._store.directory, worker.id),
                declare_dead(self._store.path, [worker.id]),
            )
        return False

    def _take_over(self, worker: Worker) -> bool:
        requeued = self._remove(worker.id, worker.slot, lambda changing, most: changing.recover(worker, most))
        if requeued is None:
            return False
        _remove_files(self._store.directory, worker.id)
        if requeued:
            _LOG.warning(
                "A worker died; its jobs were requeued. worker=%d host=%s pid=%d jobs=%d",
                worker.id,
                worker.host,
                worker.pid,
                requeued,
            )
        self._tell_predecessors(worker.id)
        return True

    def _remove(self, worker: int, slot: int, depart: Callable[[Transaction, int], Departure]) -> int | None:
        """Requeue a worker's jobs and delete its row. Return their number; None if another process was first.

        That takes one transaction, or several if the disk is nearly full. The last one deletes the row, so another
        worker can continue after a crash.
        """
        requeued, is_removed = 0, False

        def give_back(most: int) -> int:
            nonlocal requeued, is_removed
            with transaction(self._session, size=most * 256) as changing:
                count, is_removed = depart(changing, most)
                if is_removed:
                    self._idle_workers.clear(slot)  # before the commit, after which another worker may have the slot
            requeued += count
            return 0 if count < most else most

        with self._store.read():
            most = self._connection.execute(HELD, receipts_of(worker)).fetchone()[0] + 1
        while most:
            most = shrinking(give_back, most)
        return requeued if is_removed else None

    def _tell_predecessors(self, worker: int) -> None:
        """Tell the workers before `worker` in the ring that their neighbours have changed."""
        for before in _neighbours(worker, self._others()[::-1], is_backwards=True):
            poke(fifo_path(self._store.directory, before), WORKERS)


class News(msgspec.Struct, frozen=True):
    """The notifications that a worker has received."""

    #: A worker has joined or left.
    has_changed: bool
    #: A watched worker is gone.
    has_gone: bool
    #: Some of this worker's jobs must be cancelled.
    has_cancels: bool


_NO_NEWS = News(has_changed=False, has_gone=False, has_cancels=False)


class PeerMonitor:
    """One worker's FIFO, and its watch on the FIFOs of the next workers. It notices a death without polling.

    A worker has two watchers, because one may be stopped. Its executors also hold its FIFO open, so its death is
    reported when the last of these processes has ended.
    """

    def __init__(self, directory: Path, worker: int) -> None:
        self._directory = directory
        self._path = fifo_path(directory, worker)
        self._watch = FifoWatch(self._path)

    def keep_open(self) -> Sequence[int]:
        """Return the descriptors that must be open while the worker or one of its executors lives."""
        return self._watch.keep_open()

    def fileno(self) -> int:
        """Return a descriptor that is readable when this worker is poked or a watched worker is gone."""
        return self._watch.fileno()

    def drain(self) -> News:
        """Consume and return the notifications."""
        data, has_gone = self._watch.drain()
        return News(WORKERS in data, has_gone, CANCELS in data) if data or has_gone else _NO_NEWS

    def watch(self, workers: Iterable[int]) -> None:
        """Watch these workers and no others. An earlier death is not reported, so check for it afterwards."""
        self._watch.watch(fifo_path(self._directory, worker) for worker in workers)

    def close(self) -> None:
        """Stop watching, and remove the FIFO."""
        self._watch.close()
        with suppress(OSError):
            self._path.unlink()


def _lock(path: Path) -> int | None:
    """Open or create a file and lock it. Return None if another process has the lock."""
    make_file(path)
    return take_presence(path)


def _is_locked(path: Path) -> bool:
    """Tell whether a process holds this lock file."""
    try:
        descriptor = take_presence(path)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    if descriptor is not None:
        os.close(descriptor)
    return descriptor is None


def _remove_files(directory: Path, worker: int) -> None:
    """Remove the files of a worker that is gone. A leftover is harmless, because a new worker can take it over."""
    for path in (lock_path(directory, worker), fifo_path(directory, worker), snapshot_path(directory, worker)):
        with suppress(OSError):
            path.unlink()


def _neighbours(worker: int, others: Sequence[Worker], *, is_backwards: bool = False) -> list[int]:
    """Return the next workers in the ring. `others` is in the ring's order, or in reverse."""
    ids = [other.id for other in others if other.id != worker]
    further = [each for each in ids if (each < worker if is_backwards else each > worker)]
    return (further + [each for each in ids if each not in further])[:_NEIGHBOURS]


def _identity(descriptor: int) -> str:
    found = os.fstat(descriptor)
    return f"{found.st_dev}:{found.st_ino}"
