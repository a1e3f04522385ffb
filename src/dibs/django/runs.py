# pyright: reportMissingImports=false
"""One run of a Django task: its result, its context, and the signals `task_started` and `task_finished`."""

import asyncio
import sys
import traceback
from collections.abc import Sequence
from contextlib import suppress
from contextvars import ContextVar
from importlib import import_module
from typing import Any

from asgiref.sync import sync_to_async
from django.tasks import Task, TaskContext, TaskResultStatus
from django.tasks.signals import task_finished, task_started
from django.utils import timezone

from dibs import Checkpoint, CurrentJob, DeadJob, DibsError, JobCancelled, JobInfo, JobTimeout, RunInfo
from dibs.brokers.url import scheme_of
from dibs.current import watch_here
from dibs.django.application import DjangoApp
from dibs.django.calls import project_time, restore_arguments, restore_task, round_trip_around
from dibs.django.privacy import protect_private_jobs
from dibs.django.results import FANNED_OUT, BadReturnValue, attempts_of, new_result, read_errors, task_error, update
from dibs.execution.error_text import class_path, original_error
from dibs.model.tracebacks import last_class
from dibs.model.url import mask

#: Each job has a context of its own, so nothing resets this.
CURRENT_RUN: ContextVar[TaskRun | None] = ContextVar("dibs-django-run", default=None)

#: After these errors, the worker decides whether the job is retried. So the run sends no `task_finished`, and the
#: signal follows only if the job becomes a dead letter.
_DECIDED_BY_WORKER = (JobTimeout, asyncio.CancelledError, KeyboardInterrupt)
#: The note on an import error that fails a job before any hook runs.
IMPORT_NOTE = "The task did not start, because its module cannot be imported."

protect_private_jobs()


class TaskRun:
    """A context manager outside the project's `around` hooks, so that it sees the outcome that dibs will store."""

    def __init__(self, app: DjangoApp, declared: Task, job: CurrentJob, sender: type) -> None:
        self._app = app
        self._job = job
        self._sender = sender
        self._headers = job.headers
        self.task = restore_task(declared, app.alias, job.queue, self._headers)
        self.result = new_result(self.task, job.id, job.enqueued_at, [], {})
        now = timezone.now()
        workers = [""] * (job.attempt + job.crashes - 1) + [job.worker]
        update(
            self.result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=workers
        )

    def __enter__(self) -> None:
        CURRENT_RUN.set(self)

    async def __aenter__(self) -> None:
        CURRENT_RUN.set(self)

    def start(self, args: Sequence[Any], kwargs: dict[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Send `task_started`, and return the arguments of the function."""
        given, named = restore_arguments(args, kwargs, self._headers)
        shown = {name: value for name, value in named.items() if not isinstance(value, Checkpoint)}
        update(self.result, args=given, kwargs=shown)
        if self.task.func.__module__ not in sys.modules:  # its import failed after it had registered the task
            import_module(self.task.func.__module__)
        # Only the ledger knows the runs of killed workers. RabbitMQ's is too costly to read for every job.
        if self.result.attempts > 1 or (self.task.takes_context and scheme_of(self._app.url).is_database):
            self._add_history()
        task_started.send_robust(self._sender, task_result=self.result)
        return [TaskContext(task_result=self.result), *given] if self.task.takes_context else given, named

    def _add_history(self) -> None:
        """Add the earlier runs. Only a task that can see them pays for reading the ledger."""
        info = self._read_record() if self.task.takes_context else None
        if info is not None and len(info.runs) >= max(1, self.result.attempts - 1):  # RabbitMQ's ledger may lag
            workers = [run.worker or "" for run in attempts_of(self.task, info)] + [self._job.worker]
            started_at = project_time(info.runs[0].started_at) or self.result.started_at
            update(self.result, worker_ids=workers, errors=read_errors(info), started_at=started_at)
        elif error := self._job.last_error:
            last = RunInfo(attempt=0, started=None, ended=None, worker=None, outcome="retry", error=error)
            self.result.errors.append(task_error(last.error_class, error))

    def _read_record(self) -> JobInfo | None:
        with suppress(DibsError):  # a run does not depend on the ledger
            return self._app.job(self._job.id).info()
        return None

    def accept(self, value: Any) -> Any:
        """Return the function's return value in its JSON form."""
        if value is not None:
            try:
                value, is_fan_out = round_trip_around(value)
            except TypeError as error:
                raise BadReturnValue(str(error)) from None
            update(self.result, _return_value=FANNED_OUT if is_fan_out else value)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        watch = watch_here()
        if watch is not None and (watch.is_stopped or (error is None and watch.is_interrupted_at_save)):
            return  # the job continues, even if the task has caught the interruption
        if isinstance(error, asyncio.CancelledError) and (info := self._read_record()) and info.cancel_asked:
            error = JobCancelled("The job was cancelled.")
        if error is not None:
            if type(error) in _DECIDED_BY_WORKER or self._job.will_retry(error):
                return
            path = class_path(type(original_error(error)))
            self.result.errors.append(task_error(path, mask("".join(traceback.format_exception(error)))))
        status = TaskResultStatus.SUCCESSFUL if error is None else TaskResultStatus.FAILED
        update(self.result, status=status, finished_at=timezone.now())
        task_finished.send_robust(self._sender, task_result=self.result)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await sync_to_async(self.__exit__)(kind, error, trace)  # receivers may use the ORM


def is_reported(dead: DeadJob) -> bool:
    """Tell whether the job's last run has sent `task_finished`."""
    return (
        dead.reason in {"failed", "buried"}
        and last_class(dead.error) not in (None, *map(class_path, _DECIDED_BY_WORKER))
        and dead.started_at is not None
        and IMPORT_NOTE not in dead.error
    )
