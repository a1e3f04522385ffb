# pyright: reportMissingImports=false
"""Registers the tasks of `django.tasks` with dibs, each through a function that stands in for it."""

import inspect
import sys
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from asgiref.sync import sync_to_async
from django.tasks import Task, TaskResultStatus, task_backends
from django.tasks.signals import task_finished

from dibs import CurrentJob, DeadJob, DibsError, JobFailed
from dibs.django.application import DjangoApp
from dibs.django.calls import (
    add_checkpoints,
    checkpoint_annotations,
    copy_task,
    dibs_priority,
    ended_annotations,
    missing_task,
    project_time,
    refuse_secrets,
    restore_task,
    unannotated_signature,
)
from dibs.django.config import main_queue
from dibs.django.discovery import import_by_name
from dibs.django.options import options_of
from dibs.django.results import BadReturnValue, new_result, read_result, task_error, update
from dibs.django.runs import CURRENT_RUN, IMPORT_NOTE, TaskRun, is_reported
from dibs.functions.decorators import DECLARED, KEEPS_KEYWORDS
from dibs.model.names import family_of
from dibs.system.forks import PerProcess
from dibs.task import AnyTask

#: The options for which dibs must know the function's parameters.
_NEED_SIGNATURE = {"tags", "unique", "limit", "fair"}


class TasksApp(DjangoApp):
    """The app of one alias on Django 6 and later."""

    def __init__(self, alias: str) -> None:
        super().__init__(alias)
        #: Django's tasks as `@task` declared them, by name.
        self.django_tasks: dict[str, Task] = {}
        self._registering = PerProcess(threading.Lock)
        self._sender: type | None = None
        self.around(self._run)
        self.on_dead(
            name="dibs.django.task_finished",
            same_queue=True,
            priority=9,
            retries=0,
            timeout=None,
            expires=None,
            keep=0,
        )(self._report_death)

    def reconfigure(self) -> None:
        super().reconfigure()
        self._sender = None

    def adapt(self, task: Task) -> AnyTask:
        """Return the dibs task for a Django task, and register it at first sight."""
        name = task.module_path
        known = self.django_tasks.get(name)
        if known is None or known.func is not task.func or name not in self.tasks:
            declared: Any = getattr(sys.modules.get(task.func.__module__), task.func.__qualname__, None)
            if getattr(declared, "func", None) is not task.func:  # `@task` has not returned yet
                declared = copy_task(task, run_after=None)
            with self._registering.get():
                if name not in self.tasks:
                    self._add(declared)
                self.django_tasks[name] = declared
        return self.tasks[name]

    def _add(self, task: Task) -> None:
        refuse_secrets(task)
        options = options_of(task.func)
        function = _stand_in(task)
        ended = ended_annotations(task)
        # A decorator may supply arguments, so the signature that it shows counts only if dibs needs it.
        is_enforced = not hasattr(task.func, "__wrapped__") or ended or _NEED_SIGNATURE & options.keys()
        signature = unannotated_signature(task) if is_enforced else inspect.signature(function)
        vars(function)["__signature__"] = add_checkpoints(signature, task)
        if is_enforced and (declared := unannotated_signature(task, has_supplied=True)) != signature:
            vars(function)[DECLARED] = add_checkpoints(declared, task)
        function.__annotations__ = ended | checkpoint_annotations(task)
        if task.backend != self.alias:
            options.pop("schedule", None)
        buried = (self.config.arguments.get("defaults", {}) | options).get("bury_on", ())
        options["bury_on"] = (BadReturnValue, *(buried if isinstance(buried, tuple) else [buried]))
        queues = self.config.queues
        is_allowed = not queues or task.queue_name in queues or family_of(task.queue_name, queues)
        queue = task.queue_name if is_allowed else main_queue(queues)
        priority = dibs_priority(task.priority)
        added = self.task(function, name=task.module_path, queue=queue, priority=priority, **options)
        added._has_priority = bool(task.priority)  # noqa: SLF001 -- Django cannot tell 0 from no priority
        added.signature.shown = unannotated_signature(task, has_supplied=not is_enforced)

    def find(self, name: str) -> AnyTask | None:
        """Import a task that is not in a `tasks` module, or that is declared for another backend."""
        try:
            found = import_by_name(name)
        except BaseException as error:
            if IMPORT_NOTE not in getattr(error, "__notes__", ()):
                error.add_note(IMPORT_NOTE)
            raise
        if found is None:  # a module outside the installed apps counts if the project has imported it
            module, _, attribute = name.rpartition(".")
            found = getattr(sys.modules.get(module), "__dict__", {}).get(attribute)
        return self.adapt(found) if isinstance(found, Task) else self.tasks.get(name)

    def django_task(self, name: str | None) -> Task | None:
        """Return the Django task of a job. None means a raw message or a job of `@app.task`."""
        if name is None:
            return None
        found = self.tasks.get(name)
        if found is None:
            with suppress(Exception):  # the job's own error names a module that cannot be imported
                found = self.find(name)
        return missing_task(name) if found is None else self.django_tasks.get(found.name)

    def _run(self, job: CurrentJob) -> AbstractContextManager[None]:
        task = self.django_task(job.task)
        return nullcontext() if task is None else TaskRun(self, task, job, self._backend_class())

    def _backend_class(self) -> type:
        if self._sender is None:
            self._sender = type(task_backends[self.alias])
        return self._sender

    def _report_death(self, dead: DeadJob) -> None:
        """Send `task_finished` after a crash, a time limit, expiry, or for an unknown task."""
        if is_reported(dead) or (task := self.django_task(dead.task)) is None:
            return
        result = new_result(
            restore_task(task, self.alias, dead.queue, dead.headers), dead.id, dead.enqueued_at, None, None
        )
        with suppress(DibsError):  # there may be no ledger
            result = read_result(task, self.alias, self.job(dead.id).info())
        if result.status != TaskResultStatus.FAILED:
            result.errors.append(task_error(dead.error_class, dead.error))
            update(result, status=TaskResultStatus.FAILED, finished_at=project_time(dead.died_at))
        try:
            raise JobFailed(
                f"Job {dead.id} is dead ({dead.reason})", id=dead.id, reason=dead.reason, error=dead.error
            )
        except JobFailed:  # receivers read `sys.exc_info()`
            task_finished.send_robust(self._backend_class(), task_result=result)


def _stand_in(task: Task) -> Callable[..., Any]:
    """Return a function without annotations, so that the arguments arrive as untyped JSON."""

    def call(*args, **kwargs):  # type: ignore[no-untyped-def]
        __tracebackhide__ = True
        run = CURRENT_RUN.get()
        assert run is not None
        given, named = run.start(args, kwargs)
        return run.accept(run.task.func(*given, **named))

    async def acall(*args, **kwargs):  # type: ignore[no-untyped-def]
        __tracebackhide__ = True
        run = CURRENT_RUN.get()
        assert run is not None
        given, named = await sync_to_async(run.start)(args, kwargs)
        return run.accept(await run.task.func(*given, **named))

    function = acall if inspect.iscoroutinefunction(task.func) else call
    function.__module__, function.__qualname__ = task.func.__module__, task.func.__qualname__
    vars(function)[KEEPS_KEYWORDS] = True
    return function
