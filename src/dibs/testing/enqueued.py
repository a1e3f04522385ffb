"""A job as a test sees it, with its arguments decoded and named."""

import datetime as dt
import inspect
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

import msgspec

from dibs.app import Dibs
from dibs.errors import BadArguments, BadTask
from dibs.functions.signature import Signature
from dibs.ledger.job_info import Status
from dibs.model.flows import known_arguments
from dibs.model.headers import FLOW, user_headers
from dibs.model.message import Message, to_datetime
from dibs.model.values import Value
from dibs.task import Task
from dibs.testing.history import RecordedJob


class DjangoTask(Protocol):
    """A task of `django.tasks`."""

    @property
    def module_path(self) -> str:
        """The task's name."""
        ...


class EnqueuedJob(msgspec.Struct, Value, frozen=True, kw_only=True):
    """A job or a raw message in a `Sandbox`, at the time of the call that returned it."""

    id: str
    #: The task's name; None for a raw message.
    task: str | None
    #: By parameter name, as the task receives them, with defaults. Empty for a raw message. An argument that
    #: still waits for the result of another job is `...`.
    arguments: dict[str, Any]
    status: Status
    queue: str
    priority: int
    #: The end of its delay or backoff, if it has one.
    due_at: dt.datetime | None
    #: The time limit of a run in seconds, from the call or its task. None without a limit, and for a raw message.
    timeout: float | None
    headers: dict[str, Any]
    tags: dict[str, str]
    #: The encoded arguments, or the body of a raw message.
    body: bytes


def describe(app: Dibs, job: RecordedJob) -> EnqueuedJob:
    """Return the current state of a job. A private job is shown in full."""
    message, status = job.read()
    arguments = {}
    if task := app.tasks.get(message.task or ""):
        args, kwargs = _decode(task.signature, message)
        try:
            arguments = name_arguments(app, task.name, args, kwargs, with_defaults=True)
        except BadArguments:  # Django does not check a call before it runs
            arguments = {"args": tuple(args), **kwargs}
    return EnqueuedJob(
        id=message.id,
        task=message.task,
        arguments=arguments,
        status=status,
        queue=message.queue,
        priority=message.priority,
        due_at=to_datetime(message.due),
        timeout=task.policy.overridden_by(message.headers).timeout if task else None,
        headers=user_headers(message.headers),
        tags=message.tags,
        body=message.body,
    )


def _decode(signature: Signature, message: Message) -> tuple[list[Any], dict[str, Any]]:
    if FLOW not in message.headers:
        return signature.decode_job(message)
    call = known_arguments(message)
    try:
        return signature.decode_each(call)
    except BadArguments:  # an input's result does not fit, so the job dies without its arguments
        return [...] * len(call.args), dict.fromkeys(call.kwargs, ...)


def name_arguments(
    app: Dibs, task: str, args: Sequence[Any], kwargs: Mapping[str, Any], *, with_defaults: bool
) -> dict[str, Any]:
    """Return the arguments of a complete or partial call by name. Those of `**kwargs` keep their own names."""
    signature = app.get_task(task).signature.shown_for(args, kwargs)
    try:
        bound = signature.bind_partial(*args, **kwargs)
    except TypeError as error:
        raise BadArguments(f"{task}{signature} does not accept these arguments: {error}.") from None
    if with_defaults:
        bound.apply_defaults()
    named: dict[str, Any] = {}
    for name, value in bound.arguments.items():
        named |= value if signature.parameters[name].kind is inspect.Parameter.VAR_KEYWORD else {name: value}
    return named


def name_of_task(task: object) -> str:
    """Return the name of a task of dibs or Django, or raise `BadTask`."""
    name = task.name if isinstance(task, Task) else getattr(task, "module_path", task)
    if not isinstance(name, str):
        raise BadTask(f"{task!r} is not a task. Pass the decorated function or the task's name.")
    return name


def format_call(name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
    """Return a call as it would be written in Python."""
    arguments = [*map(repr, args), *(f"{key}={value!r}" for key, value in kwargs.items())]
    return f"{name}({', '.join(arguments)})"
