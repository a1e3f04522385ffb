"""`RabbitLedger`: what became of jobs, read from the ledger's stream by way of an index, and told by workers."""

from __future__ import annotations

import json
import sqlite3
import threading
import time
import weakref
from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import TYPE_CHECKING, NamedTuple, TypeVar

import msgspec

from dibs.brokers.rabbitmq.ledger import merges
from dibs.brokers.rabbitmq.ledger.replies import Replies, made_at
from dibs.brokers.rabbitmq.ledger.streams import Streams
from dibs.brokers.tables import history, queries, releases, task_sums
from dibs.brokers.tables.ready import ready_times
from dibs.errors import BrokerBusy
from dibs.ledger.job_info import ENDED, Backlog, Ending, JobInfo, JobSelection, Page, Status
from dibs.ledger.snapshot import Running, WorkerInfo
from dibs.ledger.statistics import Failure, Minute, PastRuns
from dibs.model.message import now_ms
from dibs.model.url import Address
from dibs.process.closing import close_with
from dibs.system.forks import PerProcess

# Who asks the workers alone does without.
if TYPE_CHECKING:
    from dibs.brokers.rabbitmq.ledger.follower import Follower
    from dibs.ledger.audit import AuditRecord
    from dibs.ledger.error_report import ErrorReport
    from dibs.ledger.forecast import Arrivals
    from dibs.ledger.periods import Window
    from dibs.ledger.releases import Release
    from dibs.ledger.task_sums import SumsByStart
    from dibs.model.error_groups import LetterGroup
    from dibs.model.selection import Selection

#: For so many ms after an id was made its record may still be on its way.
_LATE = 2000
#: What only workers can tell.
_RUNNING: frozenset[Status] = frozenset({"running"})
_WAITING: frozenset[Status] = frozenset({"ready", "delayed"})
#: How often is asked for such a one.
_PAUSE = 0.1

#: Seconds that looking for jobs may take: connecting and the roll call have their share of what somebody waits.
_BUDGET = 0.03

# Served by the index of the ids, and by its one row.
_KNOWN = "SELECT id FROM dibs_jobs WHERE id IN (SELECT value FROM json_each(?))"
_PLACE = "SELECT next FROM dibs_index"
# Served by the primary key.
_BESIDE = "SELECT id, data FROM dibs_index_beside WHERE id IN (SELECT value FROM json_each(?))"
_GONE = "SELECT id FROM dibs_index_beside WHERE gone IS NOT NULL AND id IN (SELECT value FROM json_each(?))"
# Served by dibs_delayed.
_GATED = "SELECT count(*) FROM dibs_jobs WHERE state = 1 AND queue = ? AND due BETWEEN ? AND ?"

# The starts of workers that follow a known one. Reads the whole table, which is small.
_KNOWN_CHANGES = """
SELECT started FROM dibs_releases AS later WHERE (SELECT first FROM dibs_index) = 0
OR EXISTS (SELECT 1 FROM dibs_releases WHERE queue = later.queue AND started < later.started)
"""

_T = TypeVar("_T")


class _Question(NamedTuple):
    """Is this job over?"""

    id: str
    future: Future[Ending | None]
    is_ours: bool


class _Opened:
    """The connections and questions of one process."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.follower: Follower | None = None
        self.replies: Replies | None = None
        #: The jobs that `asker` must still look up.
        self.asked: list[_Question] = []
        self.asker: threading.Thread | None = None


class RabbitLedger:
    """See `Ledger`. Connects when it is first asked; a forked child gets connections of its own."""

    def __init__(
        self,
        address: Address,
        streams: Streams,
        *,
        timeout: float,
        on_queue: Callable[[str], None],
        on_ask: Callable[[], None],
    ) -> None:
        """Connect to nothing yet.

        Args:
            address: of the server.
            streams: of the namespace.
            timeout: seconds that the server may take for a step.
            on_queue: is called with the name of the reply queue, once this process has one.
            on_ask: is called before it is read: who has handed over a job here is to find it.
        """
        self._address = address
        self._streams = streams
        self._timeout = timeout
        self._on_queue = on_queue
        self._on_ask = on_ask
        self.on_progress: Callable[[int, int], None] | None = None
        self._opened = PerProcess(_Opened)

    @property
    def missed(self) -> int:
        """How many entries the server deleted before they were read here."""
        return self._follower().missed

    def refresh(self) -> None:
        """Take in what has been recorded until now. See `Ledger.refresh`."""
        self._on_ask()
        self._follower().refresh(self.on_progress)

    def job(self, id: str) -> JobInfo | None:  # noqa: A002 -- the word of the API
        """Return all that is known of a job. See `Ledger.job`."""
        self.refresh()
        follower = self._follower()
        found = follower.ask(lambda connection: queries.job(connection, merges.resolve(connection, [id]).get(id, id)))
        if found is None or found.status in ENDED:
            return found
        told = self._replies().call_roll(self._timeout)
        found = msgspec.structs.replace(found, cancel_asked=follower.cancel_asked(found.id, found.enqueued))
        running = _running(told)[0].get(found.id)
        return found if running is None else _as_running(found, *running)

    def find(self, ids: Collection[str]) -> dict[str, JobInfo]:
        """Return the known jobs among these. See `Ledger.find`."""
        running, _ = _running(self._replies().call_roll(self._timeout))
        self.refresh()  # afterwards, so that a job that a worker no longer reports has most likely ended here
        found = self._follower().ask(lambda connection: _follow_merges(connection, ids, _find))
        return {
            asked: _as_running(job, *running[job.id]) if job.id in running else job for asked, job in found.items()
        }

    def merged_into(self, ids: Collection[str]) -> dict[str, str]:
        """Return the id of the unique job for each of these calls that was merged."""
        self.refresh()
        return self._follower().ask(lambda connection: merges.resolve(connection, ids))

    def count_gated(self, queues: Collection[str]) -> dict[str, int]:
        """Return the number of unique and limited jobs that are due and have not ended, by queue."""
        self.refresh()
        times = queries.PARKED, queries.PARKED + now_ms()
        return self._follower().ask(
            lambda connection: {queue: connection.execute(_GATED, (queue, *times)).fetchone()[0] for queue in queues}
        )

    def jobs(self, selection: JobSelection, *, limit: int, after: str | None = None) -> Page:
        """Return a page of jobs. See `Ledger.jobs`.

        What runs is known from the workers alone, who tell of a hundred jobs each at the most.
        """
        statuses, ask = selection.statuses, self._follower().ask
        if statuses is not None and not statuses & (_RUNNING | _WAITING):
            self.refresh()
            return ask(lambda connection: _page(connection, selection, limit, after))
        told_by_workers = self._replies().call_roll(self._timeout)  # they answer while the index is brought up to now
        self.refresh()
        running, no_workers = _running(told_by_workers)
        wanted = selection
        if statuses == _RUNNING:  # only the workers know their start, so the range is applied below
            ids = frozenset(running)
            wanted = msgspec.structs.replace(selection, statuses=_WAITING, ids=ids, since=None, until=None)
        elif statuses is not None and "running" in statuses:  # they stand among those that wait
            wanted = msgspec.structs.replace(selection, statuses=statuses - _RUNNING | _WAITING)
        page = ask(lambda connection: _page(connection, wanted, limit, after))
        told = [_as_running(job, *running[job.id]) if job.id in running else job for job in page.jobs]
        kept = [job for job in told if statuses is None or job.status in statuses]
        if statuses == _RUNNING:
            times = range(selection.since or 0, queries.LAST_MS if selection.until is None else selection.until)
            kept = [job for job in kept if (job.enqueued or 0) in times or (job.started or 0) in times]
        return msgspec.structs.replace(page, jobs=kept, no_workers=no_workers)

    def queues(self) -> frozenset[str]:
        """Return the names of the queues that it has heard of."""
        self.refresh()
        return self._follower().ask(queries.queues)

    def tasks(self) -> frozenset[str]:
        """Return the names of the tasks whose jobs it knows."""
        self.refresh()
        return self._follower().ask(queries.tasks)

    def ready_since(self, queues: Collection[str]) -> dict[str, int]:
        """Return when the oldest ready job of each queue became ready. See `Ledger.ready_since`."""
        running, _ = _running(self._replies().call_roll(self._timeout))
        self.refresh()
        return self._follower().ask(lambda connection: _ready_since(connection, queues, running))

    def arrivals(self, since: int) -> Arrivals:
        """Return the numbers of jobs that were enqueued since then. See `Ledger.arrivals`."""
        from dibs.brokers.tables import arrivals  # noqa: PLC0415 -- only operators need it

        self.refresh()
        return self._follower().ask(lambda connection: arrivals.count(connection, since, now=now_ms()))

    def ask_for_stack(self, id: str) -> None:  # noqa: A002
        """Send the request to all workers, in a roll call. See `Ledger.ask_for_stack`."""
        self._replies().call_roll(self._timeout, stack_of=id)()

    def backlog(self) -> Backlog:
        """Return how many jobs are not over, by queue and task. See `Ledger.backlog`."""
        self.refresh()
        return self._follower().ask(queries.backlog)

    def watch(self, id: str, *, is_ours: bool) -> Future[Ending | None]:  # noqa: A002
        """Return a future of how the job ends. See `Ledger.watch`."""
        future: Future[Ending | None] = Future()
        if is_ours and made_at(id) is not None:
            self._replies().watch(id, future)
            return future
        if is_ours:
            self._replies()  # the next one need not be asked for
        opened = self._opened.get()
        with opened.lock:
            if opened.asker is None:
                asker = threading.Thread(target=self._ask, name="dibs-rabbitmq-asker", daemon=True)
                asker.start()  # which may fail
                opened.asker = asker
            opened.asked.append(_Question(id, future, is_ours))
        return future

    def audit(self, since: int, until: int | None, *, limit: int) -> list[AuditRecord]:
        """Return the actions of operators, newest first. See `Ledger.audit`."""
        from dibs.brokers.tables import audit  # noqa: PLC0415 -- loaded with the index

        self.refresh()
        return self._follower().ask(lambda connection: audit.read(connection, since, until, limit=limit))

    def workers(self) -> list[WorkerInfo]:
        """Return what each worker last said of itself. See `Ledger.workers`."""
        return self._replies().call_roll(self._timeout)()

    def endings(self, ids: Collection[str]) -> dict[str, Ending]:
        """Return how those of these jobs ended that are over. See `Ledger.endings`."""
        self.refresh()
        return self._follower().ask(lambda connection: _follow_merges(connection, ids, queries.endings))

    def minutes(self, since: int) -> list[Minute]:
        """Return what was recorded by minute and queue. See `Ledger.minutes`."""
        self.refresh()
        return self._follower().ask(lambda connection: history.minutes(connection, since))

    def errors(self, window: Window, *, task: str | None, error: str | None, limit: int) -> ErrorReport:
        """Return the largest groups of errors in the window. See `Ledger.errors`."""
        from dibs.brokers.tables.errors import report  # noqa: PLC0415 -- only operators need it

        self.refresh()
        return self._follower().ask(
            lambda connection: report(_frozen(connection), window, task=task, error=error, limit=limit, now=now_ms())
        )

    def letter_groups(self, queue: str, selection: Selection) -> list[LetterGroup]:
        """Return the groups of the dead letters that the ledger has recorded. See `Ledger.letter_groups`."""
        from dibs.brokers.tables.letters import summarize  # noqa: PLC0415 -- only operators need it

        self.refresh()
        return self._follower().ask(lambda connection: summarize(_frozen(connection), queue, selection))

    def queue_sums(self, window: Window, step: int) -> list[Minute]:
        """Return the statistics by column and queue. See `Ledger.queue_sums`."""
        self.refresh()
        return self._follower().ask(lambda connection: history.queue_sums(connection, window, step))

    def task_sums(self, window: Window, step: int | None = None) -> SumsByStart:
        """Return the sums of each task by column. See `Ledger.task_sums`."""
        self.refresh()
        return self._follower().ask(lambda connection: task_sums.read(_frozen(connection), window, step))

    def releases(self) -> list[Release]:
        """Return the changes of the release. See `Ledger.releases`."""
        self.refresh()
        return self._follower().ask(_releases)

    def runs(self, since: int, *, limit: int) -> PastRuns:
        """Return the runs that ended since then, the latest end first. See `Ledger.runs`."""
        self.refresh()
        return self._follower().ask(lambda connection: history.runs(connection, since, now=now_ms(), limit=limit))

    def failures(self, *, limit: int) -> list[Failure]:
        """Return how jobs failed last that are dead or not over yet. See `Ledger.failures`."""
        self.refresh()
        return self._follower().ask(lambda connection: history.failures(connection, limit=limit))

    def close(self) -> None:
        """Close what was opened here. Safe to call twice."""
        opened = self._opened.get()
        with opened.lock:
            follower, opened.follower = opened.follower, None
            replies, opened.replies = opened.replies, None
        if follower is not None:
            follower.close()
        if replies is not None:
            replies.close()

    def _follower(self) -> Follower:
        opened = self._opened.get()
        with opened.lock:
            if opened.follower is None:
                from dibs.brokers.rabbitmq.ledger.follower import Follower  # noqa: PLC0415

                opened.follower = Follower(self._address, self._streams, timeout=self._timeout)
                close_with(self, opened.follower)
            return opened.follower

    def _replies(self) -> Replies:
        opened = self._opened.get()
        with opened.lock:
            if opened.replies is None:
                opened.replies = Replies(self._address, self._streams, _weakly(self._on_queue))
                close_with(self, opened.replies)
            return opened.replies

    def _ask(self) -> None:
        """Find out of jobs whether they are over, all that were asked for together; have what goes on looked for."""
        opened = self._opened.get()
        while True:
            with opened.lock:
                asked, opened.asked = opened.asked, []
                if not asked:
                    opened.asker = None
                    return
            try:
                later = self._tell(asked)
            except Exception as error:  # noqa: BLE001 -- raised again where somebody waits
                for question in asked:
                    if not question.future.done() and question.future.set_running_or_notify_cancel():
                        question.future.set_exception(error)
                continue
            if later:
                time.sleep(_PAUSE)
                with opened.lock:
                    opened.asked += later

    def _tell(self, asked: list[_Question]) -> list[_Question]:
        """Tell what is known. Returns those of which nothing is known yet."""
        self.refresh()
        follower = self._follower()
        ids = {question.id for question in asked}
        place, merged, endings, known, gone = follower.ask(lambda connection: _look_up(connection, ids))
        later = []
        for question in asked:
            job_id, future, is_ours = question
            job_id = merged.get(job_id, job_id)
            if job_id in endings:
                if future.set_running_or_notify_cancel():
                    future.set_result(endings[job_id])
            elif is_ours and job_id in gone and job_id not in known:
                if future.set_running_or_notify_cancel():
                    future.set_result(Ending(status="forgotten"))
            elif job_id in known or is_ours:
                self._replies().watch_from(place, job_id, future)
            elif now_ms() - (made_at(job_id) or 0) < _LATE:
                later.append(question)
            elif future.set_running_or_notify_cancel():
                future.set_result(None)
        return later


def _weakly(callback: Callable[[str], None]) -> Callable[[str], None]:
    """Wrap the broker's callback so that an I/O thread that has it does not keep the broker alive."""
    reference = weakref.ref(callback)
    return lambda name: None if (alive := reference()) is None else alive(name)


def _frozen(connection: sqlite3.Connection) -> sqlite3.Connection:
    """Make all reads on this connection see the same state, until it is closed."""
    connection.execute("BEGIN")
    return connection


def _look_up(
    connection: sqlite3.Connection, ids: Collection[str]
) -> tuple[int, dict[str, str], dict[str, Ending], set[str], set[str]]:
    """Return how far the index is, how those of these jobs ended that are over, which are known, and which were."""
    place = int(connection.execute(_PLACE).fetchone()[0])
    merged = merges.resolve(connection, ids)
    ids = {merged.get(job_id, job_id) for job_id in ids}
    listed = json.dumps(list(ids))
    known, gone = ({job_id for (job_id,) in connection.execute(each, (listed,))} for each in (_KNOWN, _GONE))
    return place, merged, queries.endings(connection, ids), known, gone


def _follow_merges(
    connection: sqlite3.Connection,
    ids: Collection[str],
    look_up: Callable[[sqlite3.Connection, Collection[str]], dict[str, _T]],
) -> dict[str, _T]:
    """Look up jobs by id. A merged call gets the value of its job."""
    jobs = {job_id: job_id for job_id in ids} | merges.resolve(connection, ids)
    found = look_up(connection, set(jobs.values()))
    return {asked: found[job_id] for asked, job_id in jobs.items() if job_id in found}


def _find(connection: sqlite3.Connection, ids: Collection[str]) -> dict[str, JobInfo]:
    return {job.id: job for job in queries.find(connection, ids)}


def _ready_since(connection: sqlite3.Connection, queues: Collection[str], running: Collection[str]) -> dict[str, int]:
    """The index lists running jobs as ready, and keeps the time of a replay outside the job's row."""
    from dibs.brokers.rabbitmq.ledger.rows import DECODER  # noqa: PLC0415 -- loaded with the index

    oldest = {}
    for queue in queues:
        times = ready_times(connection, queue, now=now_ms(), extra=len(running))
        for job_id, data in connection.execute(_BESIDE, (json.dumps(list(times)),)):
            times[job_id] = max(times[job_id], DECODER.decode(data).replayed)
        if waiting := [since for job_id, since in times.items() if job_id not in running]:
            oldest[queue] = min(waiting)
    return oldest


def _releases(connection: sqlite3.Connection) -> list[Release]:
    """If the ledger's beginning is deleted, a queue's first known worker may only have restarted an older release."""
    known = {started for (started,) in _frozen(connection).execute(_KNOWN_CHANGES)}
    return [release for release in releases.read(connection) if release.at in known]


def _page(connection: sqlite3.Connection, selection: JobSelection, limit: int, after: str | None) -> Page:
    return queries.jobs(connection, selection, limit=limit, after=after, budget=_BUDGET, has_tasks=True)


def _running(ask: Callable[[], list[WorkerInfo]]) -> tuple[dict[str, tuple[Running, WorkerInfo]], str | None]:
    """Return what runs, by the job's id; where the workers can't be asked just now nothing, and why."""
    try:
        workers = ask()
    except BrokerBusy as error:
        return {}, str(error)
    found = {
        running.id: (running, worker)
        for worker in workers
        for executor in worker.executors
        for running in executor.running
    }
    return found, None


def _as_running(job: JobInfo, running: Running, worker: WorkerInfo) -> JobInfo:
    """Return a job that waits as one that a worker says it runs."""
    if job.status not in _WAITING:
        return job  # it is over meanwhile
    return msgspec.structs.replace(
        job,
        status="running",
        attempt=running.attempt,
        started=running.since,
        worker=worker.worker,
        progress=job.progress if running.progress is None else running.progress,
    )
