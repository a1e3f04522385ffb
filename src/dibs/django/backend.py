# pyright: reportMissingImports=false
"""The backend of `django.tasks`. Django creates one per thread, so it is only a handle to the alias's app."""

import datetime as dt
import functools
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, cast

from django.tasks import Task
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone

from dibs import BadArguments, BadName, Job, JobInfo, Prepared, ResultError, UnknownJob, UsageError
from dibs.client.state import state_of
from dibs.django.adapter import TasksApp
from dibs.django.calls import aware, copy_task, job_options, round_trip_around
from dibs.django.checks import check_backend
from dibs.django.registry import app_for
from dibs.django.results import Result, new_result, read_result, update
from dibs.django.runs import CURRENT_RUN
from dibs.model.names import family_of
from dibs.model.passwords import sealed
from dibs.text.commands import shell

log = logging.getLogger("dibs.producer")

_LONGEST_DELAY = dt.timedelta(days=400)
#: Seconds to wait for the record of a job that another process has just enqueued on RabbitMQ.
_LEDGER_LAG = 1.0


class _Queues(set[str]):
    """The names in `QUEUES`. Django's check of a task's queue also finds the queues of a family in it."""

    def __contains__(self, name: object) -> bool:
        return super().__contains__(name) or (isinstance(name, str) and family_of(name, self) is not None)


class DibsBackend(BaseTaskBackend):
    """Stores Django's tasks in SQLite, PostgreSQL or RabbitMQ. `manage.py dibs worker` runs them."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    @sealed
    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        self._app = cast("TasksApp", app_for(alias))
        super().__init__(alias, {**params, "QUEUES": self._app.config.queues})
        self.queues = _Queues(self._app.config.queues)

    def validate_task(self, task: Task) -> None:
        """Raise `InvalidTask` if Django or dibs cannot run the task. Otherwise make it known to the worker."""
        run_after = task.run_after
        if not isinstance(run_after, dt.datetime | dt.timedelta | None):
            raise InvalidTask("run_after must be a datetime or a timedelta.")
        super().validate_task(copy_task(task, run_after=None) if isinstance(run_after, dt.timedelta) else task)
        delay = aware(run_after) - dt.datetime.now(dt.UTC) if isinstance(run_after, dt.datetime) else run_after
        if delay is not None and delay >= _LONGEST_DELAY:
            raise InvalidTask("run_after must be less than 400 days from now.")
        try:
            adapted = self._app.adapt(task)
            if not self.queues or family_of(task.queue_name, self.queues):
                adapted.using(queue=task.queue_name)
        except UsageError as error:
            raise InvalidTask(str(error)) from None

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Result:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Store a job and send `task_enqueued`. Inside `atomic()`, the signal follows the commit."""
        self.validate_task(task)
        delay = task.run_after if isinstance(task.run_after, dt.timedelta) else None
        if delay is not None:
            task = copy_task(task, run_after=timezone.now() + delay)
        if task.backend != self.alias:
            task = copy_task(task, backend=self.alias)
        (args, kwargs), has_placeholders = round_trip_around([args, kwargs])
        prepared = self._prepare(task, args, kwargs, delay)
        (job,) = self._app.enqueue_many([prepared])
        enqueued_at = dt.datetime.fromtimestamp((prepared.message.enqueued or 0) / 1000, dt.UTC)
        result = new_result(task, job.id, enqueued_at, *((None, None) if has_placeholders else (args, kwargs)))
        if (transaction := self._app.transactions.current()) is None:
            task_enqueued.send(type(self), task_result=result)
        else:
            announce = self._app.uncommitted[job.id] = functools.partial(self._announce, job, result=result)
            transaction.after_commit(announce)
        return result

    def _prepare(
        self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any], delay: dt.timedelta | None
    ) -> Prepared[Any]:
        adapted = self._app.adapt(task)
        if not self.queues and not self._app.accepts_queue(task.queue_name):
            self._app.add_queues([task.queue_name])
            worker = shell("dibs", "worker", f"--backend={self.alias}", f"--queue={task.queue_name}")
            log.warning("no task declares this queue; add it to QUEUES, or run: python manage.py %s", worker)
        options = job_options(task, self._app.django_tasks[adapted.name])
        if delay is not None and options.pop("at", None):  # by dibs' clock, which a test can advance
            options["delay"] = max(delay, dt.timedelta())
        if options["headers"] or task.queue_name != adapted.options.queue:
            adapted = adapted.using(**options)
        try:
            return adapted.prepare(*args, **kwargs)
        except BadArguments as error:
            raise TypeError(str(error)) from None

    def _announce(self, job: Job[Any], result: Result) -> None:
        if self._app.uncommitted.pop(result.id, None) is not None:  # a failed enqueue has removed it
            update(result, id=job.id)
            task_enqueued.send(type(self), task_result=result)

    async def aenqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Call `enqueue` without blocking the event loop."""
        return await state_of(self._app).in_thread(self.enqueue, task, args, kwargs)

    def get_result(self, result_id: object) -> Any:
        """Return the current state of a job, or raise `TaskResultDoesNotExist`."""
        job_id = str(result_id)
        if (run := CURRENT_RUN.get()) is not None and run.result.id == job_id:
            return run.result  # the ledger learns of the outcome only after `task_finished`
        if (announce := self._app.uncommitted.get(job_id)) is not None:
            return announce.keywords["result"]
        try:
            job = self._app.job(job_id)
            info = job.info() if self._app.broker.capabilities.is_ledger_exact else _await_record(job)
        except UnknownJob, BadName:
            raise TaskResultDoesNotExist(result_id) from None
        if (task := self._app.django_task(info.task)) is None:
            raise TaskResultDoesNotExist(result_id)
        return read_result(task, self.alias, info)

    async def aget_result(self, result_id: object) -> Any:
        """Call `get_result` without blocking the event loop."""
        return await state_of(self._app).in_thread(self.get_result, result_id)

    def check(self, **_: object) -> list[Any]:
        """Return the messages for Django's system checks."""
        return list(check_backend(self.alias))


def _await_record(job: Job[Any]) -> JobInfo:
    with suppress(UnknownJob):
        return job.info()
    with suppress(ResultError):
        job.result(timeout=_LEDGER_LAG)  # waits only if the record can still arrive
    return job.info()
