# pyright: reportMissingImports=false
"""Builds Django's `TaskResult` from the ledger's record of a job."""

import datetime as dt
import json
import pkgutil
from contextlib import suppress
from typing import Any, NamedTuple

from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError

from dibs import JobInfo, RunInfo
from dibs.django.calls import project_time, restore_arguments, restore_task
from dibs.django.checkpoints import checkpoints_of
from dibs.model.body import Body, read_body

_STATUSES = {
    "pending": TaskResultStatus.READY,
    "delayed": TaskResultStatus.READY,
    "ready": TaskResultStatus.READY,
    "running": TaskResultStatus.RUNNING,
    "done": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
}


class BadReturnValue(TypeError):
    """The return value has no JSON form. The work is done, so the job is not retried."""


class _NotKept(NamedTuple):
    reason: str


#: The return value of a run that has fanned out.
FANNED_OUT = _NotKept("The task has returned the outputs of other jobs. Call refresh() when they are done.")


class Error(TaskError):
    """An error whose class may be nested, as `Order.DoesNotExist` is. Django cannot import those."""

    __slots__ = ()

    @property
    def exception_class(self) -> Any:
        """The class of the exception."""
        with suppress(ImportError, AttributeError, ValueError):
            found = pkgutil.resolve_name(self.exception_class_path)
            if isinstance(found, type) and issubclass(found, BaseException):
                return found
        return super().exception_class


class Result(TaskResult):
    """A result that does not pass off a discarded return value as None."""

    __slots__ = ()

    @property
    def return_value(self) -> Any:
        """The task's return value. Raises `ValueError` if it is unavailable."""
        value = super().return_value
        if isinstance(value, _NotKept):
            raise ValueError(value.reason)  # noqa: TRY004 -- Django's error for a missing value
        return value


def new_result(task: Task, job_id: str, enqueued_at: dt.datetime | None, args: Any, kwargs: Any) -> Result:
    """Return the result of a job that has not run yet."""
    return Result(
        task=task,
        id=job_id,
        status=TaskResultStatus.READY,
        enqueued_at=project_time(enqueued_at),
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def update(result: Result, **fields: Any) -> None:
    """Change a frozen result in place, as Django's own backends do."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def read_result(declared: Task, alias: str, info: JobInfo) -> Result:
    """Return the result that a record describes. Arguments that it does not keep are None."""
    task = restore_task(declared, alias, info.queue, info.headers)
    call = None if info.body is None else _read_body(info.body)
    arguments = (None, None) if call is None else restore_arguments(*call, info.headers)
    result = new_result(task, info.id, info.enqueued_at, *arguments)
    attempts = attempts_of(task, info)
    runs = [(run.worker, run.started_at) for run in attempts]
    if "fan-out" in (outcomes := [run.outcome for run in attempts]):
        del runs[outcomes.index("fan-out") + 1 :]  # recording the filled-in result does not call the task
    elif info.status == "running":
        runs.append((info.worker, info.started_at))
    starts = [project_time(start) for _, start in runs if start is not None] or [None]
    first_start = project_time(info.runs[0].started_at) if info.runs else None  # it may have been interrupted
    update(
        result,
        status=_STATUSES[info.status],
        started_at=first_start or starts[0],
        last_attempted_at=starts[-1] or first_start,
        worker_ids=[worker or "" for worker, _ in runs],
        errors=read_errors(info),
    )
    if result.is_finished:
        update(result, finished_at=project_time(info.ended_at))
    if info.status == "done":
        missing = _NotKept(info.note or "The return value is not kept.")
        update(result, _return_value=missing if info.result is None else json.loads(info.result))
    return result


def attempts_of(task: Task, info: JobInfo) -> list[RunInfo]:
    """Return the runs that Django counts as attempts. With checkpoints, an interrupted run continues in the next."""
    is_resumed = bool(checkpoints_of(task.func))
    return [run for run in info.runs if not (is_resumed and run.outcome == "interrupted")]


def _read_body(body: bytes) -> tuple[list[Any], dict[str, Any]] | None:
    call = read_body(body) or Body()
    if call.inputs is not None and not call.result:  # its arguments still have placeholders
        return None
    with suppress(ValueError, RecursionError):  # another program sent an unreadable job
        args = [json.loads(bytes(value)) for value in call.args]
        return args, {name: json.loads(bytes(value)) for name, value in call.kwargs.items()}
    return [], {}


def read_errors(info: JobInfo) -> list[TaskError]:
    """Return an error for each failed run, and one for a job that ended without a run."""
    errors = [task_error(run.error_class, run.error) for run in info.runs if run.outcome in {"retry", "dead"}]
    if info.status == "cancelled":
        errors.append(task_error("dibs.JobCancelled", "The job was cancelled."))
    elif info.status == "dead" and not (info.runs and info.runs[-1].outcome == "dead"):
        errors.append(task_error(info.error_class, info.error))
    return errors


def task_error(class_path: str | None, text: str | None) -> TaskError:
    """Return an error whose class can be imported."""
    if class_path is None or "<locals>" in class_path:
        class_path = "dibs.JobFailed"
    elif class_path == f"{__name__}.{BadReturnValue.__name__}":
        class_path = "builtins.TypeError"
    return Error(exception_class_path=class_path, traceback=text or "The error is not kept.")
