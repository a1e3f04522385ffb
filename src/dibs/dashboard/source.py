"""The dashboard's only access to the broker and the ledger.

Every call blocks, and is made in a thread. `caches.py` has the state that is kept between requests.
"""

import datetime as dt
from collections.abc import Callable, Collection, Hashable, Iterable
from contextlib import closing
from typing import Unpack

import msgspec

from dibs.brokers.contract import Broker, CancelAnswer
from dibs.brokers.gate import KeyInfo
from dibs.client.state import state_of, view_of
from dibs.control import Control
from dibs.dashboard.caches import CountCache, CountsByKey, DepthSamples, FirstRead, TaskNames
from dibs.dashboard.stream_tails import ShownStreams, StreamTails
from dibs.errors import BadName, BadOption, UnknownJob
from dibs.ledger.audit import AuditRecord
from dibs.ledger.error_report import ErrorGroup
from dibs.ledger.flow_info import FlowInfo, FlowStatus
from dibs.ledger.forecast import Forecast
from dibs.ledger.job_info import JobInfo, Page
from dibs.ledger.ledger import Ledger
from dibs.ledger.privacy import for_operator
from dibs.ledger.releases import Release
from dibs.ledger.statistics import Failure, Minute, PastRuns
from dibs.metrics.schedules import measure_schedules
from dibs.model.headers import FLOW
from dibs.model.message import now_ms
from dibs.model.parsing.ranges import Range
from dibs.model.pauses import PausedTask
from dibs.model.selection import Terms, match_all, refuse_private, without_values
from dibs.operations.actions import audit, impact
from dibs.operations.actions.impact import describe_namespaces
from dibs.operations.actions.purging import purge
from dibs.operations.arguments import ArgumentNames
from dibs.operations.finding import Found, JobSearch
from dibs.operations.flows.place import FlowPlace, read_place
from dibs.operations.limits import find_fanned_out, read_limits
from dibs.operations.reports.forecast import forecast_queues
from dibs.operations.reports.status import StatusSnapshot, gather_app_status
from dibs.operations.schedules import Schedules
from dibs.operations.search import DeadFilters, JobFilters, search_jobs, select_dead, select_jobs
from dibs.operations.tag_hints import explain_no_match
from dibs.operations.tag_search import parse_search
from dibs.process.cache import Cached, CachedByKey
lazy from dibs.app import Dibs

#: The most answers that `history` keeps.
_ANSWERS = 64
#: The most flows and lists of flows that are kept. A flow has the ids of all its jobs.
_FLOWS = 16


class DataSource:
    """The broker and the ledger of one app, as the pages need them."""

    def __init__(self, app: Dibs, *, hides_arguments: bool) -> None:
        self.hides_arguments = hides_arguments
        self._app = app
        self._first_read = FirstRead()
        self._status = CountCache(self._read_status, self.why_late)
        self._depths = DepthSamples()
        self._recorded_tasks = TaskNames()
        self._answers = CachedByKey(size=_ANSWERS)
        self._flows = CountsByKey(self.why_late, size=_FLOWS)
        self._tails = StreamTails()
        self.limits = Cached(lambda: read_limits(self.broker, state_of(app).gating.limits))
        #: The time of the read, and all schedules.
        self.schedule_list = Cached(lambda: (now_ms(), list(app.schedules)))
        self.schedule_metrics = Cached(lambda: measure_schedules(self.broker))

    @property
    def broker(self) -> Broker:
        """The app's broker, without the data of private jobs."""
        return view_of(self._app)

    @property
    def control(self) -> Control:
        """The app's `control`."""
        return self._app.control

    @property
    def schedules(self) -> Schedules:
        """The app's `schedules`."""
        return self._app.schedules

    @property
    def ledger(self) -> Ledger:
        """The broker's ledger, after `_catch_up`."""
        self._catch_up()
        return self.broker.ledger

    def describe_namespaces(self, queues: Collection[str]) -> str:
        """Return a warning if no app is named and these queues are in namespaces, or else ""."""
        is_mixed = state_of(self._app).connection.shows_all_apps and self.broker.capabilities.lists_queues
        return describe_namespaces(queues) if is_mixed else ""

    def _catch_up(self) -> None:
        """Read the ledger to its end, once. On RabbitMQ that can take minutes.

        Raises:
            LedgerUnavailable: the broker keeps no ledger.
            BrokerBusy: another thread is reading it.
        """
        self._first_read.complete(self.broker.ledger)

    def why_late(self, seconds: float) -> str:
        """Return the reason to show when a request has waited for `seconds`."""
        return self._first_read.why_late(seconds)

    def status(self) -> StatusSnapshot:
        """Return a recent status of the queues and workers.

        Raises:
            BrokerBusy: another thread has been reading it for some seconds.
        """
        return self._status.get()

    def forget(self) -> None:
        """Discard the cached answers after a change. Does not wait for running reads."""
        for cached in (self._status, self._answers, self.limits, self.schedule_list, self.schedule_metrics):
            cached.forget()
        self._flows.forget()

    def ready_since(self, snapshot: StatusSnapshot) -> dict[str, int]:
        """Return when the oldest ready job of each queue became ready, as far as the ledger knows."""
        names = [queue.name for queue in snapshot.queues if queue.ready]
        return self.ledger.ready_since(names) if names and not snapshot.no_ledger else {}

    def minutes(self, since: int) -> list[Minute]:
        """Return the ledger's statistics by minute and queue, with the depths that this dashboard has sampled."""
        recorded = [] if self.status().no_ledger else self.ledger.minutes(since)
        return self._depths.merge_into(recorded, since)

    def history[T](self, key: Hashable, read: Callable[[], T]) -> T:
        """Return the result of a query of the ledger. A slow one is reused for a while by calls with the same key."""
        self._catch_up()
        return self._answers.get(key, read)

    def error_group(self, id: str) -> ErrorGroup | None:  # noqa: A002 -- the word of the API
        """Return a group of errors, or None if it has no failure in the last 30 days."""
        if self.status().no_ledger:
            return None
        self._catch_up()
        return next(iter(self.control.errors(since=dt.timedelta(days=30), error=id).groups), None)

    def releases(self) -> list[Release]:
        """Return the changes of the release, oldest first."""
        return [] if self.status().no_ledger else self.history("releases", self.broker.ledger.releases)

    def forecasts(self, snapshot: StatusSnapshot) -> dict[str, Forecast]:
        """Return the forecast of each queue."""
        if self._first_read.is_running:  # the page of queues must work while the ledger is read
            snapshot = msgspec.structs.replace(snapshot, no_ledger=self.why_late(0))
        has_backlog = any(queue.ready and queue.consumers for queue in snapshot.queues)
        if snapshot.no_ledger or not (has_backlog or self.paused_tasks()):
            return forecast_queues(self.broker, snapshot)
        states = tuple(
            (queue.name, not queue.ready, not queue.pending, queue.is_paused, not queue.consumers)
            for queue in snapshot.queues
        )
        return self.history(("forecasts", states), lambda: forecast_queues(self.broker, snapshot))

    def paused_tasks(self) -> dict[str, PausedTask]:
        """Return the paused tasks by name."""
        return {} if self.status().no_ledger else {pause.task: pause for pause in self.control.paused_tasks()}

    def actions(self, within: Range | None, *, limit: int) -> list[AuditRecord]:
        """Return the audit's records in a range, or else the latest ones."""
        if self.status().no_ledger:
            return []
        self._catch_up()
        return self.control.audit(since=within and within.since, until=within and within.until, limit=limit)

    def runs(self, since: int, *, limit: int) -> PastRuns:
        """Return the runs that ended since then, the latest first."""
        return PastRuns([], since) if self.status().no_ledger else self.ledger.runs(since, limit=limit)

    def failures(self, *, limit: int) -> list[Failure]:
        """Return the latest failures of dead and unfinished jobs, newest first."""
        return [] if self.status().no_ledger else self.ledger.failures(limit=limit)

    def tasks(self) -> list[str]:
        """Return the names of the tasks that the app or a worker has."""
        return sorted(set(self._app.tasks).union(*(worker.tasks or () for worker in self.status().workers)))

    def all_tasks(self) -> list[str]:
        """Return `tasks`, and the tasks of all recorded jobs."""
        if self._recorded_tasks.is_expired and not self.status().no_ledger:
            self._recorded_tasks.refresh(self.ledger.tasks)
        return sorted(self._recorded_tasks.names.union(self.tasks()))

    @property
    def names(self) -> ArgumentNames:
        """The names of the arguments of the app's tasks."""
        return ArgumentNames(self._app.tasks)

    def arguments(self, jobs: list[JobInfo]) -> dict[str, str]:
        """Return the shortened arguments of a list's jobs by id, unless they are hidden."""
        return self.names.read_lines(self.ledger, jobs, is_wide=True) if jobs and not self.hides_arguments else {}

    def parse_tags(self, search: str | None) -> Terms:
        """Return the terms of a search by tag, or raise `BadOption`."""
        if search and self.hides_arguments:  # searching by prefix would reveal an argument letter by letter
            raise BadOption("This dashboard hides arguments, so it cannot search by tag or argument.")
        return parse_search(search or "")

    def jobs(self, *, limit: int, after: str | None, **filters: Unpack[JobFilters]) -> Page:
        """Return a page of `app.jobs`, without hidden fields."""
        if self.status().no_ledger:
            return Page([], None)
        self._catch_up()
        page = search_jobs(self._app, limit=limit, after=after, timeout=0, **filters)
        return msgspec.structs.replace(page, jobs=[self._redact(job) for job in page.jobs])

    def letters(self, *, limit: int, after: str | None, **filters: Unpack[JobFilters]) -> Page:
        """Do as `jobs` for dead letters. Stalled jobs are listed only if their reason is asked for."""
        if self.status().no_ledger:
            return Page([], None)
        dead = select_jobs({**filters, "status": "dead"})
        page = self.ledger.jobs(
            msgspec.structs.replace(dead, skips_stalled=not dead.reason), limit=limit, after=after
        )
        return msgspec.structs.replace(page, jobs=[self._redact(job) for job in page.jobs])

    def search(self, key: Hashable, filters: JobFilters, *, limit: int, after: str | None) -> Found:
        """Do as `jobs`, but match arguments too. Calls with the same key share a slow scan; the jobs are current."""
        if not filters.get("tags") or self.status().no_ledger:
            return Found(self.jobs(limit=limit, after=after, **filters))
        self._catch_up()
        search = JobSearch(self.broker, self.names, filters)
        return search.read_page(limit=limit, after=after, timeout=0, reuse=lambda scan: self.history(key, scan))

    def explain_tags(self, line: str | None, found: Page, arguments: ArgumentNames | None = None) -> str:
        """Return a hint if this search by tag found nothing because of a slip, or else ""."""
        if found.jobs or self.status().no_ledger:
            return ""
        return explain_no_match(self.parse_tags(line) or {}, self._app.jobs, arguments)

    def job(self, id: str) -> JobInfo | None:  # noqa: A002 -- the word of the API
        """Return one job, without hidden fields."""
        found = None if self.status().no_ledger else self.ledger.job(id)
        if found is None and id != id.strip():
            return self.job(id.strip())
        return None if found is None else self._redact(found)

    def streams(self, job: JobInfo) -> ShownStreams:
        """Return the last items of a job's streams, unless they are hidden."""
        is_hidden = self.hides_arguments or job.is_private
        return ShownStreams([]) if is_hidden else self._tails.read(self.ledger, job)

    def place(self, job: JobInfo) -> FlowPlace:
        """Return a job's place in its flow."""
        whole = self.ledger.job(job.id) if self.hides_arguments else None  # the tags tell whether it is in one
        return read_place(self.broker, whole or job)

    def flows(self, status: FlowStatus | None, limit: int) -> list[FlowInfo]:
        """Return a recent list of flows."""
        return self._flows.get(self._read_flows, status, limit)

    def flow(self, job_id: str) -> FlowInfo | None:
        """Return a recent state of a job's flow, without hidden fields."""
        if not self.status().no_ledger:
            self._catch_up()
        return self._flows.get(self._read_flow, job_id)

    def _read_flows(self, status: FlowStatus | None, limit: int) -> list[FlowInfo]:
        return self.control.flows(status=status, limit=limit)

    def _read_flow(self, job_id: str) -> FlowInfo | None:
        try:
            flow = self.control.flow(job_id)
        except BadName, UnknownJob:
            return None if job_id == job_id.strip() else self._read_flow(job_id.strip())
        return msgspec.structs.replace(flow, causes=list(map(self._redact, flow.causes)))

    def find(self, ids: Collection[str]) -> dict[str, JobInfo]:
        """Return the known jobs among these, without hidden fields."""
        found = self.ledger.find(ids) if ids and not self.status().no_ledger else {}
        return {job_id: self._redact(job) for job_id, job in found.items()}

    def fanned_out(self, keys: Iterable[KeyInfo]) -> set[str]:
        """Call `find_fanned_out`, unless that would wait for the first read of the ledger."""
        return set() if self._first_read.is_running else find_fanned_out(self.broker, keys)

    def _redact(self, job: JobInfo) -> JobInfo:
        job = for_operator(job)
        if not self.hides_arguments:
            return job
        return msgspec.structs.replace(
            job, body=None, result=None, tags={}, headers={}, checkpoints={}, snooze_reason=None
        )

    def purge(self, queue: str, before: int | None) -> int:
        """Delete a queue's ready jobs, and its delayed jobs if the broker can."""
        return purge(self.broker, queue, "all", before)

    def impact_of_purge(self, queue: str) -> int | None:
        """Count the other jobs that `purge` would cancel."""
        return impact.of_purge(self.broker, queue, impact.purgeable_states(self.broker))

    def cancel(self, ids: Collection[str]) -> dict[str, CancelAnswer]:
        """Cancel jobs."""
        return audit.cancel(self.broker, ids)

    def count_dead_before(self, queues: Iterable[str], filters: DeadFilters, time: int) -> dict[str, int] | None:
        """Return the length of `dead_before` for each queue. None if only reading the letters can tell."""
        if "tags" in filters or not self.broker.capabilities.is_ledger_exact:
            return None
        selection = msgspec.structs.replace(select_dead((), filters), died_before=time)
        return {queue: sum(group.count for group in self.ledger.letter_groups(queue, selection)) for queue in queues}

    def dead_before(self, queue: str, filters: DeadFilters, time: int) -> frozenset[str]:
        """Return the ids of the matching dead letters that died before `time` (ms since 1970) or have no time.

        Unlike `control.dead`, this does not hold all their bodies in memory. It compares no tag of a private job,
        because the count would confirm a guess.
        """
        selection, ids = select_dead((), filters), set[str]()
        wider = msgspec.structs.replace(selection, tags=without_values(selection.tags))
        with closing(self.broker.each_dead(queue, wider)) as letters:
            for letter in letters:
                if letter.message.is_private and any(tag.name != FLOW for tag in selection.tags):
                    refuse_private(letter.task, selection.tags)
                if match_all(selection.tags, letter.message.tags) and (letter.died is None or letter.died < time):
                    ids.add(letter.id)
        return frozenset(ids)

    def _read_status(self) -> StatusSnapshot:
        snapshot = gather_app_status(self._app, read_ledger=self._read_queue_names)
        self._depths.add(snapshot.at, snapshot.queues)
        return snapshot

    def _read_queue_names(self) -> None:
        """Catch up with the ledger if the names of the queues must come from it."""
        needs_ledger = state_of(self._app).queues.families or not self._app.queue_names
        if needs_ledger and not self.broker.capabilities.lists_queues:
            self._catch_up()
