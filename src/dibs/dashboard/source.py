"""What the dashboard asks, and of whom: the one place where it meets broker and ledger.

Everything here blocks, and is called in threads. It keeps samples of the queues' depths, and slow answers.
"""

from __future__ import annotations

import datetime as dt
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Hashable, Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any, TypeVar, Unpack

import msgspec

from dibs.brokers.contract import Broker, CancelAnswer
from dibs.client import audit
from dibs.client.flow_place import FlowPlace, read_place
from dibs.client.forecast import forecast_queues
from dibs.client.limits import read_limits
from dibs.client.schedules import Schedules
from dibs.client.search import DeadFilters, JobFilters, select_dead
from dibs.client.status import StatusSnapshot, gather_app_status
from dibs.client.tag_hints import explain_no_match
from dibs.client.terms import parse_search
from dibs.control import Control
from dibs.errors import BadOption, BrokerBusy, BrokerError
from dibs.functions.function import signature_of
from dibs.ledger.audit import AuditRecord
from dibs.ledger.error_report import ErrorGroup
from dibs.ledger.forecast import Forecast
from dibs.ledger.job_info import JobInfo, Page
from dibs.ledger.ledger import Ledger
from dibs.ledger.releases import Release
from dibs.ledger.statistics import MINUTE, Failure, Minute, PastRuns
from dibs.metrics.schedules import measure_schedules
from dibs.model.message import now_ms
from dibs.model.pauses import PausedTask
from dibs.model.ranges import Range
from dibs.process.cache import Cached
from dibs.text.namespaces import describe_namespaces

if TYPE_CHECKING:
    from dibs.app import Dibs

T = TypeVar("T")

#: Seconds for which a count of the queues is good enough: pages that are asked for together share one.
_FRESH = 0.5
#: A million jobs take long to count. Where it took more than so many seconds it is done at the side, for a twentieth
#: of the time at the most, and pages show the count before, unless that is so old.
_LONG, _SHARE, _STALE = 0.02, 20.0, 10.0
#: Seconds that a call waits for another one that asks the same. One may take minutes, and there are few threads.
_TIMEOUT = 2.0
#: Depth is kept by the minute for so many of them.
_MINUTES = 60
#: Seconds for which the names of the recorded tasks are reused, if listing them took long.
_TASKS_FRESH = 30.0
#: The most answers that `history` keeps.
_ANSWERS = 64


class _Answer:
    """The cached result of a query. Each caller replaces `read`, because a range such as "3h" moves with time."""

    def __init__(self, read: Callable[[], Any]) -> None:
        self.read = read
        self.cached = Cached(lambda: self.read())  # noqa: PLW0108 -- must look up the current `read`


class DataSource:
    """The broker and the ledger of one app, as the pages need them."""

    def __init__(self, app: Dibs, *, hides_arguments: bool) -> None:
        self.hides_arguments = hides_arguments
        self._app = app
        self._lock = threading.Lock()
        #: The last board, if there is one. When something is changed from here another list takes this one's place:
        #: what a look finds that began before is not to be shown.
        self._last: list[StatusSnapshot] = []
        #: Until when it is good enough, as `time.monotonic` says, and how long it took.
        self._fresh_until = 0.0
        self._took = 0.0
        self._is_counting = False
        #: The ledger was read to its end once; until then, how many records were, and how many there are.
        self._is_caught_up = False
        self._reading = (0, 0)
        self._catching_up = threading.Lock()
        #: The last count of each minute in which somebody looked.
        self._depths: deque[tuple[int, dict[str, int]]] = deque(maxlen=_MINUTES)
        self._recorded_tasks: frozenset[str] = frozenset()
        self._tasks_fresh_until = 0.0
        self._answers: dict[Hashable, _Answer] = {}
        self.limits = Cached(lambda: read_limits(app.broker, app._gating.limits))  # noqa: SLF001
        #: The time of the read, and all schedules.
        self.schedule_list = Cached(lambda: (now_ms(), list(app.schedules)))
        self.schedule_metrics = Cached(lambda: measure_schedules(app.broker))

    @property
    def broker(self) -> Broker:
        """The app's broker."""
        return self._app.broker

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
        is_mixed = self._app._connection.shows_all_apps and self.broker.capabilities.lists_queues  # noqa: SLF001
        return describe_namespaces(queues) if is_mixed else ""

    def _catch_up(self) -> None:
        """Read the ledger to its end, once. On RabbitMQ that can take minutes.

        Raises:
            LedgerUnavailable: the broker keeps no ledger.
            BrokerBusy: another thread is reading it.
        """
        ledger = self._app.broker.ledger
        if not self._is_caught_up:
            with self._alone(self._catching_up):
                ledger.on_progress = self._note_reading
                try:
                    ledger.refresh()
                finally:
                    ledger.on_progress = None
                self._is_caught_up = True

    def why_late(self, seconds: float) -> str:
        """Return why there has been no answer for so many seconds."""
        read, total = self._reading
        if self._is_caught_up or read >= total:
            return f"The broker has not answered for {seconds:.0f} seconds."
        return f"Reading the ledger for the first time: {read / total:.0%} of {total:,} records."

    def board(self) -> StatusSnapshot:
        """Return how the queues are, or were a moment ago.

        Raises:
            BrokerBusy: another call has been asking for some seconds.
        """
        with self._alone(self._lock):
            board = next(iter(self._last), None)
            late = time.monotonic() - self._fresh_until
            if board is not None and (late < 0 or (self._is_counting and late < _STALE)):
                return board
            if board is not None and self._took > _LONG and late < _STALE:
                self._is_counting = True
                threading.Thread(target=self._count, name="dibs-dashboard-count", daemon=True).start()
                return board
            return self._look()

    def forget(self) -> None:
        """Have the next `board` ask anew: something was changed. Waits for nobody."""
        self._last, self._answers = [], {}
        for cached in (self.limits, self.schedule_list, self.schedule_metrics):
            cached.forget()

    def ready_since(self, board: StatusSnapshot) -> dict[str, int]:
        """Return when the oldest ready job of each queue became ready, as far as the ledger knows."""
        names = [queue.name for queue in board.queues if queue.ready]
        return self.ledger.ready_since(names) if names and not board.no_ledger else {}

    def minutes(self, since: int) -> list[Minute]:
        """Return what the ledger recorded by minute and queue, with the depths that were seen from here."""
        told = [] if self.board().no_ledger else self.ledger.minutes(since)
        minutes = {(minute.start, minute.queue): minute for minute in told}
        seen = [(start, depths) for start, depths in tuple(self._depths) if start >= since - MINUTE]
        for start, depths in seen:
            for queue, depth in depths.items():
                known = minutes.get((start, queue)) or Minute(start=start, queue=queue)
                minutes[start, queue] = msgspec.structs.replace(known, depth=depth)
        return sorted(minutes.values(), key=lambda minute: minute.start)

    def history(self, key: Hashable, read: Callable[[], T]) -> T:
        """Return the result of a query of the ledger. A slow one is reused for a while by calls with the same key."""
        self._catch_up()
        answers = self._answers
        if key not in answers and len(answers) >= _ANSWERS:
            answers.clear()
        answer = answers.setdefault(key, _Answer(read))
        answer.read = read
        result: T = answer.cached.get()
        return result

    def error_group(self, id: str) -> ErrorGroup | None:  # noqa: A002 -- the word of the API
        """Return a group of errors, or None if it has no failure in the last 30 days."""
        if self.board().no_ledger:
            return None
        self._catch_up()
        return next(iter(self.control.errors(since=dt.timedelta(days=30), error=id).groups), None)

    def releases(self) -> list[Release]:
        """Return the changes of the release, oldest first."""
        return [] if self.board().no_ledger else self.history("releases", self.broker.ledger.releases)

    def forecasts(self, board: StatusSnapshot) -> dict[str, Forecast]:
        """Return the forecast of each queue."""
        if self._catching_up.locked():  # the page of queues must work while the ledger is read
            board = msgspec.structs.replace(board, no_ledger=self.why_late(0))
        if board.no_ledger or not any(queue.ready and queue.consumers for queue in board.queues):
            return forecast_queues(self.broker, board)
        states = tuple((queue.name, not queue.ready, queue.is_paused, not queue.consumers) for queue in board.queues)
        return self.history(("forecasts", states), lambda: forecast_queues(self.broker, board))

    def paused_tasks(self) -> dict[str, PausedTask]:
        """Return the paused tasks by name."""
        return {} if self.board().no_ledger else {pause.task: pause for pause in self.control.paused_tasks()}

    def actions(self, within: Range | None, *, limit: int) -> list[AuditRecord]:
        """Return the audit's records in a range, or else the latest ones."""
        if self.board().no_ledger:
            return []
        self._catch_up()
        return self.control.audit(since=within and within.since, until=within and within.until, limit=limit)

    def runs(self, since: int, *, limit: int) -> PastRuns:
        """Return the runs that ended since then, the latest first."""
        return PastRuns([], since) if self.board().no_ledger else self.ledger.runs(since, limit=limit)

    def failures(self, *, limit: int) -> list[Failure]:
        """Return how jobs failed last that are dead or not over yet, the latest first."""
        return [] if self.board().no_ledger else self.ledger.failures(limit=limit)

    def tasks(self) -> list[str]:
        """Return the names of the tasks that the app or a worker has."""
        return sorted(set(self._app.tasks).union(*(worker.tasks or () for worker in self.board().workers)))

    def all_tasks(self) -> list[str]:
        """Return `tasks`, and the tasks of all recorded jobs."""
        began = time.monotonic()
        if began >= self._tasks_fresh_until and not self.board().no_ledger:
            self._recorded_tasks = self.ledger.tasks()
            ended = time.monotonic()
            self._tasks_fresh_until = ended + _TASKS_FRESH * (ended - began > _LONG)
        return sorted(self._recorded_tasks.union(self.tasks()))

    def parameters(self, task: str | None) -> list[str]:
        """Return how a task's arguments are called, in their order; none where the app doesn't have it."""
        known = self._app.tasks.get(task or "")
        found = signature_of(known.function).parameters.values() if known else ()
        return [one.name for one in found if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)]

    def parse_tags(self, search: str | None) -> dict[str, str]:
        """Return the patterns of a search by tag, or raise `BadOption`."""
        if search and self.hides_arguments:  # searching by prefix would reveal an argument letter by letter
            raise BadOption("This dashboard hides arguments, so it cannot search by tag.")
        return parse_search(search or "")

    def jobs(self, *, limit: int, after: str | None, **filters: Unpack[JobFilters]) -> Page:
        """Return a page of `app.jobs`, without hidden fields."""
        if self.board().no_ledger:
            return Page([], None)
        self._catch_up()
        page = self._app.jobs(limit=limit, after=after, timeout=0, **filters)
        return msgspec.structs.replace(page, jobs=[self._redact(job) for job in page.jobs])

    def explain_tags(self, line: str | None, found: Page) -> str:
        """Return a hint if this search by tag found nothing because of a slip, or else ""."""
        if found.jobs or self.board().no_ledger:
            return ""
        return explain_no_match(self.parse_tags(line) or {}, self._app.jobs)

    def job(self, id: str) -> JobInfo | None:  # noqa: A002 -- the word of the API
        """Return one job, without what is to be hidden."""
        found = None if self.board().no_ledger else self.ledger.job(id)
        if found is None and id != id.strip():
            return self.job(id.strip())
        return None if found is None else self._redact(found)

    def place(self, job: JobInfo) -> FlowPlace:
        """Return a job's place in its flow."""
        whole = self.ledger.job(job.id) if self.hides_arguments else None  # the tags tell whether it is in one
        return read_place(self.broker, whole or job)

    def _redact(self, job: JobInfo) -> JobInfo:
        if not self.hides_arguments:
            return job
        return msgspec.structs.replace(job, body=None, result=None, tags={}, headers={})

    def purge(self, queue: str) -> int:
        """Delete what is ready in a queue, and what is delayed where the broker can."""
        count = self.control.purge(queue, state="ready")
        if self.broker.capabilities.counts_held:
            count += self.control.purge(queue, state="delayed")
        return count

    def cancel(self, ids: Collection[str]) -> dict[str, CancelAnswer]:
        """Cancel jobs."""
        return audit.cancel(self.broker, ids)

    def count_dead_before(self, queue: str, filters: DeadFilters, time: int) -> int:
        """Return the length of `dead_before`, without reading the letters if the ledger can count them."""
        if "tags" in filters or not self.broker.capabilities.is_ledger_exact:
            return len(self.dead_before(queue, filters, time))
        selection = msgspec.structs.replace(select_dead((), filters), died_before=time)
        return sum(group.count for group in self.ledger.letter_groups(queue, selection))

    def dead_before(self, queue: str, filters: DeadFilters, time: int) -> frozenset[str]:
        """Return the ids of the matching dead letters that died before `time` (ms since 1970) or have no time.

        Unlike `control.dead`, this does not hold all their bodies in memory.
        """
        with closing(self.broker.each_dead(queue, select_dead((), filters))) as letters:
            return frozenset(each.message.id for each in letters if each.died is None or each.died < time)

    @contextmanager
    def _alone(self, lock: threading.Lock) -> Iterator[None]:
        if not lock.acquire(timeout=_TIMEOUT):
            raise BrokerBusy(self.why_late(_TIMEOUT))
        try:
            yield
        finally:
            lock.release()

    def _note_reading(self, read: int, total: int) -> None:
        self._reading = (read, total)

    def _count(self) -> None:
        """Look at the side. Should that fail, whoever asks next looks for themselves, and is told why."""
        try:
            self._look()
        except BrokerError:
            self.forget()
        finally:
            self._is_counting = False

    def _look(self) -> StatusSnapshot:
        began, last = time.monotonic(), self._last
        board = gather_app_status(self._app, read_ledger=self._read_queue_names)
        depths = {queue.name: queue.ready + (queue.delayed or 0) for queue in board.queues}
        start = board.at - board.at % MINUTE
        if self._depths and self._depths[-1][0] == start:
            self._depths.pop()
        self._depths.append((start, depths))
        last[:] = [board]
        ended = time.monotonic()
        self._took = ended - began
        self._fresh_until = ended + min(max(_FRESH, _SHARE * self._took), _STALE / 2)
        return board

    def _read_queue_names(self) -> None:
        """Catch up with the ledger if the names of the queues must come from it."""
        needs_ledger = self._app._queues.families or not self._app.queue_names  # noqa: SLF001
        if needs_ledger and not self.broker.capabilities.lists_queues:
            self._catch_up()
