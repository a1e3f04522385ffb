"""The record of jobs in memory."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from concurrent.futures import Future

import msgspec

from dibs.brokers.memory.entry import Entry
from dibs.brokers.memory.store import Store
from dibs.ledger.job_info import Backlog, Ending, JobInfo, JobSelection, Page, read_cursor
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import MINUTE, Failure, Minute, PastRun, PastRuns
from dibs.model.selection import match_all, visible_tags

_WAITING = {"ready", "delayed"}


class MemoryLedger:
    """See `Ledger`."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.on_progress: Callable[[int, int], None] | None = None

    @property
    def missed(self) -> int:
        """Return 0: what is recorded is never cut off."""
        return 0

    def refresh(self) -> None:
        """Do nothing: what is recorded is known."""

    def job(self, id: str) -> JobInfo | None:  # noqa: A002 -- the word of the API
        """Return all that is known of a job."""
        with self._store.open() as store:
            entry = store.find(id)
            return None if entry is None else entry.info(is_whole=True)

    def find(self, ids: Collection[str]) -> dict[str, JobInfo]:
        """Return the known jobs among these. See `Ledger.find`."""
        with self._store.open() as store:
            return {one: entry.info(is_whole=entry.is_over) for one in ids if (entry := store.find(one)) is not None}

    def jobs(self, selection: JobSelection, *, limit: int, after: str | None = None) -> Page:
        """Return a page of jobs, newest first. See `Ledger.jobs`."""
        with self._store.open() as store:
            fitting = [entry for entry in store.every() if _fits(entry, selection)]
            fitting.sort(key=lambda entry: -entry.number)
            if after is not None:
                before = read_cursor(after)
                fitting = [entry for entry in fitting if entry.number < before]
            shown = fitting[:limit]
            return Page(
                jobs=[entry.info(is_whole=False) for entry in shown],
                next=str(shown[-1].number) if len(fitting) > len(shown) > 0 else None,
            )

    def queues(self) -> frozenset[str]:
        """Return the names of the queues that it has heard of."""
        with self._store.open() as store:
            return frozenset(store.queues)

    def tasks(self) -> frozenset[str]:
        """Return the names of the tasks that have recorded jobs."""
        with self._store.open() as store:
            return frozenset(entry.message.task for entry in store.every() if entry.message.task is not None)

    def ready_since(self, queues: Collection[str]) -> dict[str, int]:
        """Return when the oldest ready job of each queue became ready. See `Ledger.ready_since`."""
        with self._store.open() as store:
            ready = [entry.message for entry in store.every() if entry.status == "ready" and entry.keys is None]
        times = sorted(((max(each.enqueued or 0, each.due or 0), each.queue) for each in ready), reverse=True)
        return {queue: since for since, queue in times if since and queue in queues}

    def backlog(self) -> Backlog:
        """Return how many jobs are ready or delayed, by queue and task."""
        with self._store.open() as store:
            infos = [entry.info(is_whole=False) for entry in store.every()]
        return Backlog(Counter((info.queue, info.task) for info in infos if info.status in _WAITING))

    def watch(self, id: str, *, is_ours: bool) -> Future[Ending | None]:  # noqa: A002
        """Return a future of how the job ends. See `Ledger.watch`."""
        with self._store.open() as store:
            entry = store.find(id)
            ending = None if entry is None else entry.ending()
            if entry is not None and ending is None:
                return store.watch(entry.message.id)
        future: Future[Ending | None] = Future()
        future.set_result(Ending(status="forgotten") if entry is None and is_ours else ending)
        return future

    def workers(self) -> list[WorkerInfo]:
        """Return what each worker last said of itself, by name."""
        with self._store.open() as store:
            said = [consumer.snapshot for consumer in store.consumers if consumer.snapshot is not None]
        return sorted(said, key=lambda snapshot: snapshot.worker)

    def endings(self, ids: Collection[str]) -> dict[str, Ending]:
        """Return how those of these jobs ended that are over."""
        with self._store.open() as store:
            found = {one: entry.ending() for one in ids if (entry := store.find(one)) is not None}
        return {one: ending for one, ending in found.items() if ending is not None}

    def minutes(self, since: int) -> list[Minute]:
        """Return what was recorded by minute and queue. See `Ledger.minutes`."""
        with self._store.open() as store:
            return [minute for minute in store.tally.minutes() if minute.start > since - MINUTE]

    def runs(self, since: int, *, limit: int) -> PastRuns:
        """Return the runs that ended since then, the latest end first. See `Ledger.runs`."""
        with self._store.open() as store:
            found = [run for entry in store.every() for run in entry.past_runs() if run.ended >= since]
        found.sort(key=_latest)
        failed = [run for run in found if run.outcome in {"retry", "dead", "interrupted"}]
        others = [run for run in found if run.outcome in {"done", "cancelled"}]
        whole_since = others[limit - 1].ended if len(others) > limit else since
        return PastRuns(sorted(failed[:limit] + others[:limit], key=_latest), whole_since)

    def failures(self, *, limit: int) -> list[Failure]:
        """Return how jobs failed last that are dead or not over yet. See `Ledger.failures`."""
        with self._store.open() as store:
            infos = [entry.info(is_whole=True) for entry in store.every()]
        found = [failure for info in infos if (failure := _failure(info)) is not None]
        return sorted(found, key=lambda failure: -failure.at)[:limit]


def _failure(info: JobInfo) -> Failure | None:
    """Return how a job failed last; None: it did not, or is over and not dead."""
    died = Failure(
        id=info.id,
        task=info.task,
        queue=info.queue,
        attempt=info.attempt,
        at=info.ended or 0,
        worker=info.worker,
        outcome="dead",
        reason=info.reason,
        error=info.error,
        is_private=info.is_private,
    )
    if info.status == "dead":
        return died
    last = next((run for run in reversed(info.runs) if run.outcome != "interrupted"), None)
    if last is None or last.outcome == "dead" or info.status in {"done", "cancelled"}:
        return None
    return msgspec.structs.replace(
        died, attempt=last.attempt, at=last.ended or 0, worker=last.worker, outcome=last.outcome
    )


def _latest(run: PastRun) -> int:
    """Return by what runs are in the order of their ends, the latest first."""
    return -run.ended


def _fits(entry: Entry, selection: JobSelection) -> bool:
    message = entry.message
    return (
        (selection.statuses is None or entry.status in selection.statuses)
        and (selection.queue is None or message.queue == selection.queue)
        and (selection.task is None or message.task == selection.task)
        and (selection.reason is None or (entry.dead is not None and entry.dead.reason == selection.reason))
        and (selection.since is None or entry.is_newer(selection.since))
        and (selection.ids is None or message.id in selection.ids)
        and match_all(selection.tags, visible_tags(message))
    )
