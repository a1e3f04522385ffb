"""The ledger of one database file: it stands in the same tables as the queues. See `dibs.ledger.ledger`."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path

import msgspec

from dibs.brokers.sqlite import counts
from dibs.brokers.sqlite.engine import SqliteEngine
from dibs.brokers.sqlite.gate import merges
from dibs.brokers.sqlite.liveness import CLAIM_BITS, Liveness, Worker, examine, snapshot_path
from dibs.brokers.sqlite.ownership import Ownership
from dibs.brokers.tables import history, queries
from dibs.brokers.tables.ready import ready_times
from dibs.ledger.job_info import Backlog, Ending, JobInfo, JobSelection, Page
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.statistics import Failure, Minute, PastRuns
from dibs.model.message import now_ms

# Served by the index of the ids, and by the primary key. The worker's number is the upper part of a receipt.
_RUNNERS = """
SELECT dibs_jobs.id, host || ':' || pid FROM dibs_jobs JOIN dibs_workers ON dibs_workers.id = receipt >> ?
WHERE dibs_jobs.id IN (SELECT value FROM json_each(?)) AND +state = 2
"""

_SNAPSHOT = msgspec.json.Decoder(WorkerInfo)


class SqliteLedger:
    """The record of jobs of one app. Shared by threads."""

    def __init__(self, open: Callable[[], SqliteEngine], ownership: Ownership) -> None:  # noqa: A002 -- what it does
        """Look at nothing yet.

        Args:
            open: returns what this process has open, opening it first where need be.
            ownership: the app's part of the file.
        """
        self._open = open
        self.on_progress: Callable[[int, int], None] | None = None
        self._ownership = ownership
        self._prefix = ownership.prefix

    @property
    def missed(self) -> int:
        """Return 0: what is recorded is never cut off."""
        return 0

    def refresh(self) -> None:
        """Do nothing: what happened stands in the file."""

    def job(self, id: str) -> JobInfo | None:  # noqa: A002 -- the word of the API
        """Return all that is known of a job. See `Ledger.job`."""
        with self._open().snapshot() as connection:
            found = queries.job(connection, id, prefix=self._prefix)
            found = found or queries.job(connection, merges.resolve(connection, [id])[id], prefix=self._prefix)
            if found is None or self._prefix + found.queue in self._ownership.foreign_queues(connection):
                return None
            return _with_workers(connection, [found])[0]

    def find(self, ids: Collection[str]) -> dict[str, JobInfo]:
        """Return the known jobs among these. See `Ledger.find`."""
        with self._open().snapshot() as connection:
            jobs = self._resolve(connection, ids)
            infos = _with_workers(connection, queries.find(connection, set(jobs.values()), prefix=self._prefix))
        found = {info.id: info for info in infos}
        return {asked: found[job_id] for asked, job_id in jobs.items() if job_id in found}

    def jobs(self, selection: JobSelection, *, limit: int, after: str | None = None) -> Page:
        """Return a page of the jobs that are meant, newest first. See `Ledger.jobs`."""
        with self._open().snapshot() as connection:
            hidden = self._ownership.foreign_queues(connection) if selection.queue is None else ()
            page = queries.jobs(connection, selection, prefix=self._prefix, hidden=hidden, limit=limit, after=after)
            return msgspec.structs.replace(page, jobs=_with_workers(connection, page.jobs))

    def queues(self) -> frozenset[str]:
        """Return the names of the queues that it has heard of."""
        with self._open().snapshot() as connection:
            hidden = self._ownership.foreign_queues(connection)
            return queries.queues(connection, prefix=self._prefix, hidden=hidden)

    def tasks(self) -> frozenset[str]:
        """Return the names of the tasks that have recorded jobs."""
        with self._open().snapshot() as connection:
            hidden = self._ownership.foreign_queues(connection)
            return queries.tasks(connection, prefix=self._prefix, hidden=hidden)

    def ready_since(self, queues: Collection[str]) -> dict[str, int]:
        """Return when the oldest ready job of each queue became ready. See `Ledger.ready_since`."""
        with self._open().snapshot() as connection:
            return {
                queue: min(times.values())
                for queue in queues
                if (times := ready_times(connection, self._prefix + queue, now=now_ms()))
            }

    def backlog(self) -> Backlog:
        """Return how many jobs are ready or delayed, by queue and task. See `Ledger.backlog`."""
        with self._open().snapshot() as connection:
            hidden = self._ownership.foreign_queues(connection)
            return queries.backlog(connection, prefix=self._prefix, hidden=hidden)

    def watch(self, id: str, *, is_ours: bool) -> Future[Ending | None]:  # noqa: A002
        """Return a future of how the job ends. See `Ledger.watch`.

        A job of this process that is not there is over: it was handed over.
        """
        if not is_ours and self._is_foreign(id):
            unknown: Future[Ending | None] = Future()
            unknown.set_result(None)
            return unknown
        waiting = self._open().waiting(self._prefix)
        future = waiting.watch(id, is_ours=is_ours)
        if not future.done() or future.exception() or future.result() not in (None, Ending(status="forgotten")):
            return future
        with self._open().snapshot() as connection:
            job_id = merges.resolve(connection, [id])[id]
        return future if job_id == id else waiting.watch(job_id, is_ours=is_ours)

    def workers(self) -> list[WorkerInfo]:
        """Return what each worker that is alive last said of itself. See `Ledger.workers`."""
        directory = self._open().store.directory
        with self._open().snapshot() as connection:
            workers = [Worker(*row) for row in connection.execute(counts.WORKERS).fetchall()]
            hidden = self._ownership.foreign_queues(connection)
        found = []
        for worker in workers:
            queues = [
                queue for queue in json.loads(worker.queues) if queue.startswith(self._prefix) and queue not in hidden
            ]
            if not queues:
                continue
            snapshot = _read(snapshot_path(directory, worker.id))
            if snapshot is not None:
                with examine(directory, worker) as standing:
                    if standing is not Liveness.DEAD:
                        ours = [queue.removeprefix(self._prefix) for queue in queues]
                        found.append(msgspec.structs.replace(snapshot, queues=ours))
        return sorted(found, key=lambda snapshot: snapshot.worker)

    def endings(self, ids: Collection[str]) -> dict[str, Ending]:
        """Return how those of these jobs ended that are over."""
        with self._open().snapshot() as connection:
            jobs = self._resolve(connection, ids)
            found = queries.endings(connection, set(jobs.values()), prefix=self._prefix)
        return {asked: found[job_id] for asked, job_id in jobs.items() if job_id in found}

    def minutes(self, since: int) -> list[Minute]:
        """Return what was recorded by minute and queue. See `Ledger.minutes`."""
        with self._open().snapshot() as connection:
            hidden = self._ownership.foreign_queues(connection)
            return history.minutes(connection, since, prefix=self._prefix, hidden=hidden)

    def runs(self, since: int, *, limit: int) -> PastRuns:
        """Return the runs that ended since then, the latest end first. See `Ledger.runs`."""
        with self._open().snapshot() as connection:
            hidden = self._ownership.foreign_queues(connection)
            return history.runs(connection, since, now=now_ms(), limit=limit, prefix=self._prefix, hidden=hidden)

    def failures(self, *, limit: int) -> list[Failure]:
        """Return how jobs failed last that are dead or not over yet. See `Ledger.failures`."""
        with self._open().snapshot() as connection:
            hidden = self._ownership.foreign_queues(connection)
            return history.failures(connection, limit=limit, prefix=self._prefix, hidden=hidden)

    def _resolve(self, connection: sqlite3.Connection, ids: Collection[str]) -> Mapping[str, str]:
        """Return the id of the job that does each call's work, unless that job is another app's."""
        return self._ownership.own_jobs(connection, merges.resolve(connection, ids))

    def _is_foreign(self, job_id: str) -> bool:
        with self._open().snapshot() as connection:
            return not self._resolve(connection, [job_id])


def _with_workers(connection: sqlite3.Connection, jobs: Sequence[JobInfo]) -> list[JobInfo]:
    """Return these jobs with who runs those that run."""
    running = [job.id for job in jobs if job.status == "running"]
    if not running:
        return list(jobs)
    workers = dict(connection.execute(_RUNNERS, (CLAIM_BITS, json.dumps(running))).fetchall())
    return [
        msgspec.structs.replace(job, worker=workers.get(job.id)) if job.status == "running" else job for job in jobs
    ]


def _read(path: Path) -> WorkerInfo | None:
    """Return the snapshot in a file; None: there is none, or one of another version."""
    try:
        return _SNAPSHOT.decode(path.read_bytes())
    except (OSError, msgspec.DecodeError):
        return None
