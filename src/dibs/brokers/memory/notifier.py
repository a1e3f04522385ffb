"""Wakes the workers of a database in memory, and the callers that wait for a result."""

import functools
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress

from dibs.brokers.memory.database import MemoryDatabase
from dibs.brokers.sql.changes import Changes
from dibs.brokers.sql.gate import merges
from dibs.ledger.job_info import Ending
from dibs.ledger.snapshot import WorkerInfo
from dibs.system.polling import Waker

_FORGOTTEN = Ending(status="forgotten")


class WorkerSignals:
    """The part of a worker that other threads use."""

    def __init__(self) -> None:
        self.waker = Waker()
        self.status: WorkerInfo | None = None
        self.has_cancels = False


class MemoryNotifier:
    """The database's lock guards it. See `MemoryEngine` for the arguments."""

    def __init__(self, database: MemoryDatabase, on_commit: Callable[[Changes], None] | None) -> None:
        #: By the worker's id. A mailbox is removed before it is closed, as another file may get its descriptor.
        self.mailboxes: dict[int, WorkerSignals] = {}
        #: By the job's id.
        self.watchers: dict[str, list[Future[Ending | None]]] = {}
        self._database = database
        self._on_commit = on_commit

    def notify(self, changes: Changes) -> None:
        """See `Session.notify`. Any new work wakes every worker."""
        with self._database.read():
            if self._on_commit is not None:
                self._on_commit(changes)
            for worker, mailbox in list(self.mailboxes.items()):
                if worker in changes.cancelling:
                    mailbox.has_cancels = True
                if changes.wakeups or mailbox.has_cancels:
                    mailbox.waker.wake()
            for call, job_id in changes.merged.items():
                if call in self.watchers:
                    self.watchers.setdefault(job_id, []).extend(self.watchers.pop(call))
            ended = dict.fromkeys([*changes.done, *(event.id for event in changes.ended)])
            if watched := [job_id for job_id in ended if job_id in self.watchers]:
                self._resolve(watched)

    def make_up(self) -> None:
        """Send the wake-ups that an interrupted call may have left out. Call it inside `MemoryDatabase.read`."""
        for mailbox in list(self.mailboxes.values()):
            mailbox.has_cancels = True
            mailbox.waker.wake()
        if self.watchers and not self._database.is_interrupted():
            self._resolve(list(self.watchers))

    def watch(self, job_id: str) -> Future[Ending | None]:
        """See `Engine.watch`. Call it inside `MemoryDatabase.read`."""
        future: Future[Ending | None] = Future()
        job_id = merges.resolve(self._database.connection, [job_id])[job_id]
        self.watchers.setdefault(job_id, []).append(future)
        future.add_done_callback(functools.partial(self._forget, job_id))
        self._resolve([job_id])
        return future

    def _resolve(self, ids: list[str]) -> None:
        for job_id, ending in merges.outcomes(self._database.connection, ids, prefix="", missing=_FORGOTTEN).items():
            for future in self.watchers.get(job_id, ()):
                self._database.call_unlocked(functools.partial(_set_result, future, ending))
            self.watchers.pop(job_id, None)

    def _forget(self, job_id: str, future: Future[Ending | None]) -> None:
        """Remove the future of a caller that has stopped waiting."""
        if future.cancelled():
            with self._database.lock:
                if future in (futures := self.watchers.get(job_id, [])):
                    futures.remove(future)
                if not futures:
                    self.watchers.pop(job_id, None)


def _set_result(future: Future[Ending | None], ending: Ending | None) -> None:
    with suppress(InvalidStateError):  # it is cancelled or resolved
        future.set_result(ending)
