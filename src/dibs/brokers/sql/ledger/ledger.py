"""The ledger of one database, which is in the same tables as the queues. See `dibs.ledger.ledger`."""

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
lazy from concurrent.futures import Future

import msgspec

from dibs.brokers.sql import queue_list
from dibs.brokers.sql.app_scope import AppScope
from dibs.brokers.sql.engine import Engine
from dibs.brokers.sql.failover import repeatable
from dibs.brokers.sql.workers import CLAIM_BITS, DECLARED_TAGS, read_all
from dibs.brokers.tables import queries
from dibs.brokers.tables.connection import Connection
from dibs.brokers.tables.ledger.reports import TableLedger
from dibs.brokers.tables.ready import ready_times
from dibs.brokers.tables.states import RUNNING
from dibs.ledger.job_info import Depth, Ending, JobInfo, JobSelection, Page, Status
from dibs.ledger.snapshot import WorkerInfo
lazy from dibs.brokers.flows.table import FlowTable
lazy from dibs.brokers.sql.gate import merges
lazy from dibs.brokers.sql.ledger import glances, stack_requests
lazy from dibs.brokers.sql.ledger.watchers import FORGOTTEN
lazy from dibs.brokers.sql.transitions import transaction
lazy from dibs.brokers.tables import journal
lazy from dibs.ledger.journal_pages import JournalPage, PageRequest
lazy from dibs.ledger.privacy import conceal_worker
lazy from dibs.schedules.live_workers import tags_of
lazy from dibs.schedules.registrations import Registration

# Served by the index of the ids, and by the primary key. The worker's id is the upper part of a receipt.
_RUNNERS = f"""
SELECT job.id, host || ':' || pid
FROM dibs_jobs AS job JOIN dibs_workers AS holder ON holder.id = receipt >> CAST(? AS INTEGER)
WHERE job.id IN (SELECT value FROM json_each(?)) AND +state = {RUNNING}
"""  # noqa: S608 -- of constants
# There are few requests, because only running jobs have one.
_ASKED_IN_FLOW = """
SELECT min(asked) FROM dibs_cancels
WHERE (SELECT flow FROM dibs_members AS step WHERE step.job = dibs_cancels.job) = ?
"""


class SqlLedger(TableLedger):
    """The record of one app's jobs. See `Ledger`. Thread-safe."""

    def __init__(self, engine: Engine, app_scope: AppScope) -> None:
        self._engine = engine
        self.on_progress: Callable[[int, int], None] | None = None
        self._app_scope = app_scope
        self._prefix = app_scope.prefix

    @property
    def missed(self) -> int:
        """Return 0: no record is ever missed."""
        return 0

    def refresh(self) -> None:
        """Do nothing: every read is current."""

    @repeatable
    def status(self, id: str) -> Status | None:  # noqa: A002 -- the word of the API
        found = glances.read(self._engine, self._app_scope, id, with_ending=False)
        return None if found is None else found.status

    @repeatable
    def job(self, id: str, *, depth: Depth = "details") -> JobInfo | None:  # noqa: A002 -- the word of the API
        return self._at_depth([id], depth, partial(self._job, id))

    @repeatable
    def find(self, ids: Collection[str], *, depth: Depth = "details") -> dict[str, JobInfo]:
        return self._at_depth(ids, depth, partial(self._find, ids))

    @repeatable
    def jobs(self, selection: JobSelection, *, limit: int, after: str | None = None) -> Page:
        with queue_list.snapshot(self._engine) as connection:
            hidden = self._app_scope.foreign_queues(connection) if selection.queue is None else ()
            page = queries.jobs(
                connection,
                selection,
                prefix=self._prefix,
                hidden=hidden,
                limit=limit,
                after=after,
                now=self._engine.now(),
            )
            return msgspec.structs.replace(page, jobs=_completed(connection, page.jobs))

    @repeatable
    def ready_since(self, queues: Collection[str]) -> dict[str, int]:
        with self._engine.snapshot() as connection:
            return {
                queue: min(times.values())
                for queue in queues
                if (times := ready_times(connection, self._prefix + queue, now=self._engine.now()))
            }

    @repeatable
    def oldest_waiting(self, queues: Collection[str]) -> dict[str, tuple[str, int]]:
        with self._engine.snapshot() as connection:
            now = self._engine.now()
            found = {
                queue: ready_times(connection, self._prefix + queue, now=now, with_parked=True) for queue in queues
            }
        return {queue: min(times.items(), key=lambda each: each[1]) for queue, times in found.items() if times}

    @repeatable
    def ask_for_stack(self, id: str) -> None:  # noqa: A002
        """Store a request for a job's stack, and wake its worker as for a cancel. See `Ledger.ask_for_stack`."""
        with self._engine.session() as session, transaction(session, self._prefix) as changing:
            workers = stack_requests.request(session.connection, id, prefix=self._prefix, now=session.jobs.now())
            changing.changes.cancelling.update(workers)

    @repeatable
    def watch(self, id: str, *, is_ours: bool) -> Future[Ending | None]:  # noqa: A002
        """Return a future of the job's end. See `Ledger.watch`.

        A missing job that this process has enqueued must have ended.
        """
        found = glances.read(self._engine, self._app_scope, id, with_ending=True, is_ours=is_ours)
        if found is not None and found.ending is None:
            return self._engine.watch(found.id, prefix=self._prefix)
        future: Future[Ending | None] = Future()
        future.set_result(found.ending if found is not None else FORGOTTEN if is_ours else None)
        return future

    @repeatable
    def workers(self) -> list[WorkerInfo]:
        served = {}
        with self._engine.session() as session, session.read():
            hidden = self._app_scope.foreign_queues(session.connection)
            for worker in read_all(session.connection):
                stored = [queue for queue in json.loads(worker.queues) if queue not in hidden]
                ours = [queue.removeprefix(self._prefix) for queue in stored if queue.startswith(self._prefix)]
                if ours:
                    served[worker] = ours
            alive = session.find_alive(list(served))
            found = [
                conceal_worker(msgspec.structs.replace(status, queues=served[worker]))
                for worker, status in zip(alive, session.read_statuses(alive), strict=True)
                if status is not None
            ]
        return sorted(found, key=lambda status: status.worker)

    @repeatable
    def declared_tags(self) -> set[tuple[str, str]]:
        sees_all = not (self._prefix or self._app_scope.has_app)
        with self._engine.snapshot() as connection:
            rows = connection.execute(DECLARED_TAGS, (self._prefix, int(sees_all))).fetchall()
        workers = (msgspec.json.decode(member, type=Registration) for member, _, _ in rows if member)
        return tags_of(workers) | {(task, tag) for _, task, tag in rows if tag}

    @repeatable
    def endings(self, ids: Collection[str]) -> dict[str, Ending]:
        found = {job_id: glances.read(self._engine, self._app_scope, job_id, with_ending=True) for job_id in ids}
        return {job_id: each.ending for job_id, each in found.items() if each and each.ending}

    @repeatable
    def journal_pages(self, requests: Collection[PageRequest]) -> dict[PageRequest, JournalPage]:
        with self._engine.session() as session, session.read():
            connection, prefix = session.connection, self._prefix
            foreign = cache(lambda: self._app_scope.foreign_queues(connection))

            def is_own(queue: str) -> bool:
                return queue.startswith(prefix) and ("." not in queue[len(prefix) :] or queue not in foreign())

            return journal.read_pages(
                connection, requests, resolve=partial(merges.resolve, connection), is_own=is_own
            )

    @repeatable
    def _read[T](self, query: Callable[[Connection], T], *, needs_queue_list: bool = False) -> T:
        snapshot = queue_list.snapshot(self._engine) if needs_queue_list else self._engine.snapshot()
        with snapshot as connection:
            return query(connection)

    def _now(self) -> int:
        return self._engine.now()

    def _hidden(self, connection: Connection) -> Collection[str]:
        return self._app_scope.foreign_queues(connection)

    def _audit_prefix(self) -> str | None:
        return self._prefix if self._prefix or self._app_scope.has_app else None

    def _resolve(self, connection: Connection, ids: Collection[str]) -> Mapping[str, str]:
        """Return the id of the job that does each call's work, unless that job is another app's."""
        return self._app_scope.own_jobs(connection, merges.resolve(connection, ids))

    def _at_depth[T](self, ids: Collection[str], depth: Depth, read: Callable[[Connection, Depth], T]) -> T:
        """Read these jobs. If a large result is wanted, read them again where that holds up no other call."""
        with self._engine.snapshot() as connection:
            if depth != "whole":
                return read(connection, depth)
            large = connection.execute(glances.ANY_LARGE, (json.dumps(list(ids)),))  # it shares the next round trip
            found = read(connection, "details")
            if not large.fetchall():
                return found
        with self._engine.long_snapshot() as connection:
            return read(connection, depth)

    def _job(self, job_id: str, connection: Connection, depth: Depth) -> JobInfo | None:
        read = partial(queries.job, connection, prefix=self._prefix, now=self._engine.now(), depth=depth)
        found = read(job_id) or read(merges.resolve(connection, [job_id])[job_id])
        if found is None:
            return None
        if "." in found.queue and self._prefix + found.queue in self._app_scope.foreign_queues(connection):
            return None
        if found.status == "pending":
            found = _with_cancel(connection, found, self._engine.now())
        return _completed(connection, [found])[0]

    def _find(self, ids: Collection[str], connection: Connection, depth: Depth) -> dict[str, JobInfo]:
        jobs = self._resolve(connection, ids)
        infos = queries.find(connection, set(jobs.values()), prefix=self._prefix, now=self._engine.now(), depth=depth)
        found = {info.id: info for info in _completed(connection, infos)}
        return {asked: found[job_id] for asked, job_id in jobs.items() if job_id in found}


def _with_cancel(connection: Connection, job: JobInfo, now: int) -> JobInfo:
    """Return a pending job with the time of its cancel, which only the requests for its running inputs have."""
    step = FlowTable(connection).steps([job.id]).get(job.id)
    if step is None or not step.is_marked:
        return job
    (asked,) = connection.execute(_ASKED_IN_FLOW, (step.flow,)).fetchone()
    return msgspec.structs.replace(job, cancel_asked=asked or now)


def _completed(connection: Connection, jobs: Sequence[JobInfo]) -> list[JobInfo]:
    """Return these jobs with the fields that their rows do not have."""
    return _with_workers(connection, _with_progress(connection, jobs))


def _with_progress(connection: Connection, jobs: Sequence[JobInfo]) -> Sequence[JobInfo]:
    """Return these jobs, with the progress of each pending or stalled one."""
    waiting = [job.id for job in jobs if job.status == "pending" or job.reason == "dependency"]
    if not waiting:
        return jobs
    found = FlowTable(connection).progress(waiting)
    return [msgspec.structs.replace(job, progress=found[job.id]) if job.id in found else job for job in jobs]


def _with_workers(connection: Connection, jobs: Sequence[JobInfo]) -> list[JobInfo]:
    """Return these jobs, with the worker of each running one."""
    running = [job.id for job in jobs if job.status == "running"]
    if not running:
        return list(jobs)
    workers = dict(connection.execute(_RUNNERS, (CLAIM_BITS, json.dumps(running))).fetchall())
    return [
        msgspec.structs.replace(job, worker=workers.get(job.id)) if job.status == "running" else job for job in jobs
    ]
