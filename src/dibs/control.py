"""`app.control`: the operator's commands as Python calls. The command line and the dashboard use them too."""

import datetime as dt
import functools
import inspect
import sys
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Concatenate, Literal, Protocol, TypedDict, Unpack
from uuid import UUID

import msgspec

from dibs.brokers.contract import Broker, QueueInfo, known_queues
from dibs.client.guard import guarded_methods
from dibs.client.state import App, state_of, view_of
from dibs.errors import BadOption, UnknownQueue
from dibs.ledger.audit import AuditRecord
from dibs.ledger.error_report import ErrorReport
from dibs.ledger.flow_info import FlowInfo
from dibs.ledger.forecast import Forecast
from dibs.ledger.snapshot import WorkerInfo
from dibs.ledger.stack import JobStack
from dibs.ledger.task_sums import TaskReport
from dibs.model.message import now_ms
from dibs.model.names import check_queue_name, is_family
from dibs.model.pauses import PausedTask
from dibs.model.selection import EVERY, Selection
from dibs.operations.actions.audit import as_one_action, count_others, counted, describe_filters, read_audit, record
from dibs.operations.reports.status import PingResult, gather_app_status, gather_status
from dibs.operations.search import DeadFilters, JobFilters, Moment, check_limit, check_text, select_dead
from dibs.outcome import DeadLetter
from dibs.text import migration_hints
lazy from dibs.job import Job
lazy from dibs.operations.actions import impact
lazy from dibs.operations.actions.cancelling import cancel
lazy from dibs.operations.actions.forgetting import check_saved, find_saved, read_names
lazy from dibs.operations.actions.purging import purge
lazy from dibs.operations.actions.rescheduling import pause_task, resume_task, spread
lazy from dibs.operations.actions.retry_now import retry
lazy from dibs.operations.flows.report import list_flows, read_flow
lazy from dibs.operations.limits import resume_limit
lazy from dibs.operations.reports.errors import find_errors
lazy from dibs.operations.reports.forecast import forecast_queues
lazy from dibs.operations.reports.stack import read_stack
lazy from dibs.operations.reports.task_report import report_tasks


class RetryFilters(TypedDict, total=False):
    """The filters of `Control.retry`."""

    queue: str
    task: str
    tags: Mapping[str, Any]
    error: str


class _App(App, Protocol):
    def job(self, id: str | UUID) -> Job[object]: ...  # noqa: A002


def _async_twin[**P, T](
    method: Callable[Concatenate[Control, P], T], *, writes: bool = False
) -> Callable[Concatenate[Control, P], Coroutine[Any, Any, T]]:
    """Return the async form of a method. A method that `writes` must see the caller's transaction."""

    signature = inspect.signature(method)

    @functools.wraps(method)
    async def twin(self: Control, /, *args: Any, **kwargs: Any) -> T:
        migration_hints.check_status(method, kwargs)
        bound = signature.bind(self, *args, **kwargs)
        bound.apply_defaults()
        call: Callable[..., T] = getattr(self, method.__name__)  # a subclass or a test may have replaced it
        state = state_of(self._app)
        return await (state.in_thread if writes else state.in_any_thread)(call, *bound.args[1:], **bound.kwargs)

    twin.__name__, twin.__qualname__ = f"a{method.__name__}", f"Control.a{method.__name__}"
    twin.__doc__ = f"Call `{method.__name__}` without blocking the event loop."
    del vars(twin)["__wrapped__"]  # `unittest.mock` would follow it, and take the twin for a sync method
    vars(twin)["__signature__"] = signature
    return twin


@migration_hints.explain_attributes(migration_hints.CONTROL_ATTRIBUTES)
@guarded_methods
class Control:
    """Inspects and changes queues, workers and dead letters. Use it as `app.control`.

    Every method can raise `BrokerError`.
    """

    def __init__(self, app: _App) -> None:
        self._app = app

    def queues(self, *names: str, workers: Collection[WorkerInfo] | None = None) -> list[QueueInfo]:
        """Return the queues with their counts, sorted by name.

        Args:
            names: more queues to look for. RabbitMQ cannot list queues, so dibs counts those of the app and of the
                workers. The ledger supplies the queues of families, and all names if the app has none.
            workers: the result of `workers()`, if you have it. This saves asking the workers again.
        """
        if self._is_empty():
            return []
        wanted = {queue.name for queue in self._app.declared()}.union(check_text("queue", name) for name in names)
        ping = None if workers is None else PingResult(workers=list(workers))
        return gather_status(self._broker, wanted, ping=ping).queues

    def workers(self) -> list[WorkerInfo]:
        """Return the latest report of each live worker, sorted by name."""
        workers = [] if self._is_empty() else self._broker.ledger.workers()
        return [msgspec.structs.replace(worker, _stacks=msgspec.UNSET) for worker in workers]

    def forecast(self, *names: str) -> dict[str, Forecast]:
        """Return when each queue will be empty at its current rates, by name. See `queues` for `names`."""
        status = gather_app_status(self._app, [check_text("queue", name) for name in names])
        return forecast_queues(self._broker, status)

    def stack(self, id: str | UUID) -> JobStack:  # noqa: A002 -- the word of the API
        """Return the Python stack of a running job. If it has no `frames`, its `note` says why.

        This waits up to ten seconds for the job's worker. The job keeps running.

        Raises:
            UnknownJob: there is no such job.
        """
        return read_stack(self._broker, self._app.job(id).info())

    @migration_hints.explain_status
    def flows(
        self, *, status: Literal["stalled", "unfinished", "finished"] | None = None, limit: int = 50
    ) -> list[FlowInfo]:
        """Return the stalled flows, the other unfinished ones, and the finished ones.

        A finished flow is shown while its last job is kept or one of its jobs is a dead letter; on RabbitMQ, for
        ten minutes.

        Args:
            status: only one of these three groups.
            limit: the most flows to return, up to 1,000.
        """
        return list_flows(None if self._is_empty() else self._broker, status, limit)

    def flow(self, id: str | UUID) -> FlowInfo:  # noqa: A002 -- the word of the API
        """Return the flow with this id or job, with its graph, its times and its dead letters. It reads each job.

        Raises:
            UnknownJob: the job is in no flow, or its finished flow is no longer shown. See `flows`.
        """
        return read_flow(None if self._is_empty() else self._broker, self._app.job(id).id)

    def errors(
        self,
        *,
        since: Moment | None = None,
        until: Moment | None = None,
        task: str | None = None,
        error: str | None = None,
        limit: int | None = 50,
    ) -> ErrorReport:
        """Return the dead jobs and failed runs of a range of time in groups, the largest first.

        Args:
            since, until: an aware datetime, or an age as seconds or a timedelta. Default: 24 hours, up to now.
            task: only this task, by its full name.
            error: only the group with this id.
            limit: the most groups to return; None for all.

        Raises:
            BadOption: an argument is invalid.
        """
        ledger = None if self._is_empty() else self._broker.ledger
        return find_errors(ledger, since, until, task=task, error=error, limit=limit)

    def tasks(self, *, since: Moment | None = None, until: Moment | None = None) -> TaskReport:
        """Return the runs, failures and run time of each task, and the releases in that time.

        Args:
            since, until: an aware datetime, or an age as seconds or a timedelta. The default is the last hour. The
                range is rounded outwards, and reaches back 30 days at most.
        """
        return report_tasks(None if self._is_empty() else self._broker.ledger, since, until)

    def dead(
        self,
        *ids: str | UUID | Iterable[str | UUID],
        limit: int | None = 50,
        after: str | None = None,
        **filters: Unpack[DeadFilters],
    ) -> list[DeadLetter]:
        """Return the dead letters that match all filters, oldest first. Each has its whole message, even if private.

        Args:
            ids: job ids, or lists of them.
            limit: the most letters to return; None for all.
            after: the id of the last letter of the previous call. Requires `queue`. If that letter is gone, the
                list starts again.
            filters: `queue`, `task`, `tags`, `reason` and `error` as in `app.jobs`. `older` and `newer` (or `since`)
                refer to the time of death, and take an aware datetime or an age as seconds or a timedelta.

        Raises:
            BadOption: an id or a filter is invalid.
            UnknownQueue: `queue` does not exist.
        """
        selection, queue = select_dead(ids, filters), filters.get("queue")
        if limit is not None:
            limit = check_limit(limit)
        if after is not None:
            check_text("after", after)
            if queue is None:
                raise BadOption("after= continues the list of one queue. Pass queue= too.")
        if self._is_empty():
            return []
        most = min(limit or sys.maxsize, sys.maxsize)
        pages = self._in_each(queue, lambda name: self._broker.dead(name, selection, limit=most, after=after))
        if queue is not None:
            return pages[0]  # in the broker's order, on which `after` relies
        return sorted((letter for page in pages for letter in page), key=lambda letter: letter.died or 0)[:most]

    def replay(
        self,
        *ids: str | UUID | Iterable[str | UUID],
        all: bool = False,  # noqa: A002
        per_second: float | None = None,
        forget_steps: str | Iterable[str] = (),
        **filters: Unpack[DeadFilters],
    ) -> int:
        """Requeue dead letters with the same id and attempt 1, and return their number.

        Args:
            ids, filters: as in `dead`.
            all: True selects every dead letter.
            per_second: spread the starts by delays, at this rate over all queues. The call does not wait for them.
            forget_steps: the names of steps that the jobs must call again. They keep their other saved results.

        Raises:
            BadOption: no id or filter is given, or one is None, empty or invalid. Or no selected job has saved one
                of `forget_steps`. Nothing was changed.
            UnknownQueue: `queue` does not exist.
        """
        selection, starts = _select_strictly(ids, filters, is_all=all), spread(per_second)
        broker, notes = self._broker, [] if per_second is None else [f"{float(per_second):g} per second"]
        replay = partial(broker.replay, starts=starts)
        if forgets := read_names(forget_steps):
            saved = self._in_each(filters.get("queue"), lambda name: find_saved(broker, name, selection, forgets))
            check_saved(forgets, saved)
            replay = partial(replay, forgets=forgets)
            notes.append(f"without the steps {' '.join(sorted(forgets))}")
        return self._change_dead("replay", selection, filters, lambda name: replay(name, selection), ", ".join(notes))

    def retry(
        self,
        *ids: str | UUID | Iterable[str | UUID],
        all: bool = False,  # noqa: A002
        **filters: Unpack[RetryFilters],
    ) -> int:
        """End the delay of jobs now, and return their number. Attempts, pauses and limits stay as they are.

        Args:
            ids: job ids, or lists of them. These jobs may wait for a retry, a delay or a debounce.
            all: True selects every job that waits for a retry.
            filters: `queue`, `task`, `tags` and `error` as in `app.jobs`. They select only retries.

        Raises:
            BadOption: no id or filter is given, or both, or one is None, empty or invalid. Nothing was changed.
            UsageError: a job is in RabbitMQ's delay queues, where it stays. The other jobs were changed.
        """
        retries = retry(self._broker, ids, filters, is_all=all)
        retries.raise_if_refused(self._broker)
        return len(retries.changed)

    def cancel(self, *ids: str | UUID | Iterable[str | UUID], **filters: Unpack[JobFilters]) -> int:
        """Cancel unfinished jobs as `Job.cancel` does, and return their number. On RabbitMQ, every given id counts.

        Args:
            ids: job ids, or lists of them.
            filters: as in `app.jobs`. Without `status`, running jobs are cancelled too.

        Raises:
            BadOption: no id or filter is given, or both, or one is None, empty or invalid. Nothing was changed.
        """
        return cancel(self._broker, ids, filters)

    def drop(self, *ids: str | UUID | Iterable[str | UUID], all: bool = False, **filters: Unpack[DeadFilters]) -> int:  # noqa: A002
        """Delete dead letters permanently, and return their number. They are selected as in `replay`."""
        selection = _select_strictly(ids, filters, is_all=all)
        return self._change_dead("drop", selection, filters, lambda name: self._broker.drop(name, selection))

    def pause(self, queue: str) -> None:
        """Stop all workers from starting jobs of this queue. Running jobs finish. The pause survives restarts."""
        self._broker.pause(check_queue_name(queue))
        self._record("pause", queue)

    def resume(self, queue: str) -> None:
        """End the pause of this queue, if it is paused."""
        self._broker.resume(check_queue_name(queue))
        self._record("resume", queue)

    def pause_task(self, task: str, *, duration: float | dt.timedelta | None = None) -> None:
        """Stop all workers from starting jobs of this task. They are delayed, and use no attempt and no slot.

        Args:
            task: the task's full name. A name that the app does not have is logged as a warning.
            duration: seconds or a timedelta after which the pause ends. Default: it lasts until `resume_task`.
        """
        pause_task(self._broker, task, duration, known=self._app.tasks, has_app=self._has_app())

    def resume_task(self, task: str) -> None:
        """End the pause of this task, if it is paused. On RabbitMQ, its jobs can take 30 seconds to start."""
        resume_task(self._broker, task, has_app=self._has_app())

    def resume_limit(self, name: str, *, key: str | tuple[object, ...] | None = None) -> int:
        """End the pauses that `Retry(pause_limit=True)` has put on a limit's keys, and return their number.

        Args:
            name: the limit's name.
            key: only the key with this value, such as `"acme"`. For a key with several parts, a tuple of the values.

        Raises:
            BadOption: the name or the key is empty or invalid.
        """
        return resume_limit(self._broker, name, key)

    def paused_tasks(self) -> list[PausedTask]:
        """Return the paused tasks, sorted by name."""
        return [] if self._is_empty() else self._broker.paused_tasks()

    @migration_hints.explain_status
    def purge(self, queue: str, state: Literal["ready", "delayed"] = "ready") -> int:
        """Delete the ready or the delayed jobs of a queue, and return their number.

        Raises:
            UnknownQueue: the queue does not exist.
            UsageError: the state is invalid, or it is "delayed" on RabbitMQ.
        """
        if check_text("state", state) not in {"ready", "delayed"}:
            raise BadOption(f'state={state!r}: must be "ready" or "delayed". To delete dead letters, use drop().')
        return purge(self._broker, check_text("queue", queue), state)

    def audit(
        self, *, since: Moment | None = None, until: Moment | None = None, limit: int = 50
    ) -> list[AuditRecord]:
        """Return the actions of operators and of `app.control` in the last 30 days, newest first.

        Args:
            since, until: an aware datetime, or an age as seconds or a timedelta.
            limit: the most records to return.
        """
        return read_audit(None if self._is_empty() else self._broker.ledger, since, until, limit)

    aqueues = _async_twin(queues)
    aworkers = _async_twin(workers)
    aforecast = _async_twin(forecast)
    astack = _async_twin(stack)
    aflows = _async_twin(flows)
    aflow = _async_twin(flow)
    aerrors = _async_twin(errors)
    atasks = _async_twin(tasks)
    adead = _async_twin(dead)
    areplay = _async_twin(replay, writes=True)
    adrop = _async_twin(drop, writes=True)
    apause = _async_twin(pause, writes=True)
    aresume = _async_twin(resume, writes=True)
    apause_task = _async_twin(pause_task, writes=True)
    aresume_task = _async_twin(resume_task, writes=True)
    aresume_limit = _async_twin(resume_limit, writes=True)
    apaused_tasks = _async_twin(paused_tasks)
    aretry = _async_twin(retry, writes=True)
    acancel = _async_twin(cancel, writes=True)
    apurge = _async_twin(purge, writes=True)
    aaudit = _async_twin(audit)

    @property
    def _broker(self) -> Broker:
        return view_of(self._app)

    def _record(self, action: str, target: str) -> None:
        record(self._broker, action, [target])

    def _change_dead(
        self,
        action: Literal["replay", "drop"],
        selection: Selection,
        filters: DeadFilters,
        change: Callable[[str], int],
        note: str = "",
    ) -> int:
        """Call `change` for each selected queue, and return the sum. The audit gets one record, with the `note`."""
        broker = self._broker
        details = ", ".join(filter(None, [describe_filters(filters, selection.ids), note]))

        def change_one(name: str) -> int:
            return counted(broker, action, [name], lambda: change(name), details=details)

        def ids_in(name: str) -> list[str]:
            return [letter.id for letter in broker.each_dead(name, selection)]

        def find_ids() -> set[str]:
            return set[str]().union(*self._in_each(filters.get("queue"), ids_in))

        with as_one_action():
            count_others(action, lambda: impact.of_search(broker, action, find_ids))
            return sum(self._in_each(filters.get("queue"), change_one))

    def _has_app(self) -> bool:
        return not state_of(self._app).connection.shows_all_apps

    def _is_empty(self) -> bool:
        return state_of(self._app).connection.is_default_missing()

    def _in_each[T](self, queue: str | None, call: Callable[[str], T]) -> list[T]:
        """Return the result of `call` for this queue, or for each of the app's queues that may have dead letters."""
        if queue is not None:
            return [call(queue)]
        broker = self._broker
        results = []
        named = {queue.name for queue in self._app.declared() if not is_family(queue.name)}
        for info in broker.queues(named | known_queues(broker, ())):
            if not info.dead and broker.capabilities.is_ledger_exact:
                continue
            with suppress(UnknownQueue):  # deleted just now, or another program's queue without dead letters
                results.append(call(info.name))
        return results


def _select_strictly(ids: Collection[object], filters: DeadFilters, *, is_all: object) -> Selection:
    """Return the selection for a change. An unset variable in the caller's code must never widen it."""
    selection = select_dead(ids, filters)
    for name, value in filters.items():
        if value is None or (name in {"queue", "task", "tags"} and not value):
            raise BadOption(f"{name}={value!r}: a filter must have a value. Nothing was changed.")
    if not ids and (selection.reason == "" or any(not (tag.text or tag.is_prefix) for tag in selection.tags)):
        raise BadOption("The filter on the reason or a tag is empty. Pass a value or job ids. Nothing was changed.")
    if not (ids or filters.keys() - {"status"} or is_all is True):
        wanted = "a filter other than status" if filters else "a filter"
        raise BadOption(f"Pass job ids or {wanted}, or all=True for every dead letter. Nothing was changed.")
    if is_all and selection != EVERY:
        raise BadOption("all=True cannot be combined with ids, or with filters other than queue=.")
    return selection if ids else msgspec.structs.replace(selection, began=now_ms())
