# pyright: reportMissingImports=false
"""Translates a call of a Django task into a job's options and headers, and back.

Headers keep what a job would lose: the exact priority and `run_after`.
"""

import dataclasses
import datetime as dt
import inspect
import json
import math
import re
import typing
from annotationlib import Format
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

from django.conf import settings
from django.tasks import Task
from django.utils import timezone
from django.utils.json import normalize_json

from dibs import BadTask, Checkpoint, Ended, Prepared
from dibs.functions.annotations import names_secret
from dibs.functions.decorators import read_parameters
from dibs.model.codec import PREPARED_CALL, Unwritten
from dibs.model.headers import OF_DJANGO_CALL
from dibs.model.serialization.conversions import advise_on_value

_PRIORITY, _RUN_AFTER, _KEYWORDS = OF_DJANGO_CALL
_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False)
_FIELDS = [field.name for field in dataclasses.fields(Task)]


def round_trip(value: Any) -> Any:
    """Return a value as it comes back from JSON, by Django's rules. Raise `TypeError` if it has no JSON form."""
    try:
        return json.loads(_ENCODER.encode(normalize_json(value)).encode())
    except (ValueError, RecursionError) as error:
        raise TypeError(f"Unsupported value: {error}") from None
    except TypeError as error:
        for part in _leaves(value):
            if not isinstance(part, Sequence | int | float | None):  # Django accepts these, and str is a sequence
                raise TypeError(f"{error}. {advise_on_value(part)}.") from None
        raise


def round_trip_around(value: Any) -> tuple[Any, bool]:
    """Return a value as `round_trip` does, but with its placeholders unchanged, and whether it has any."""
    try:
        return round_trip(value), False
    except TypeError:
        if isinstance(value, Unwritten):
            return value, True
        if _contains(value, Prepared):
            raise TypeError(f"Unsupported value: {PREPARED_CALL}.") from None
        if not _contains(value, Unwritten):
            raise
    if isinstance(value, Mapping):
        keys = round_trip(dict.fromkeys(value))
        return {key: round_trip_around(item)[0] for key, item in zip(keys, value.values(), strict=True)}, True
    return [round_trip_around(item)[0] for item in value], True


def _contains(root: Any, kind: type) -> bool:
    return any(isinstance(value, kind) for value in _leaves(root))


def _leaves(root: Any) -> Iterator[Any]:
    pending, seen = [root], set()
    for value in pending:
        if not isinstance(value, Mapping | list | tuple):
            yield value
        elif id(value) not in seen:
            seen.add(id(value))
            pending += value.values() if isinstance(value, Mapping) else value


def dibs_priority(priority: int) -> int:
    """Map -100 to 100 onto 0 to 9. Rounding away from zero keeps 1 ahead of 0."""
    return 4 + (math.ceil(priority / 20) if priority > 0 else math.floor(priority / 25))


def job_options(task: Task, declared: Task) -> dict[str, Any]:
    """Return the arguments of `dibs.Task.using` for a task whose `run_after` is a datetime or None."""
    options: dict[str, Any] = {"queue": task.queue_name, "priority": dibs_priority(task.priority), "headers": {}}
    if task.priority or declared.priority:
        options["headers"][_PRIORITY] = int(task.priority)
    if task.run_after is not None:
        options["headers"][_RUN_AFTER] = task.run_after.isoformat()
        if (moment := aware(task.run_after)).year > 1970:
            options["at"] = moment.astimezone(dt.UTC) + dt.timedelta(microseconds=999)  # dibs rounds down
    return options


def restore_task(declared: Task, alias: str, queue: str, headers: Mapping[str, Any]) -> Task:
    """Return the task as it was enqueued. Any program can write a header, so invalid ones are ignored."""
    if not headers and (declared.backend, declared.queue_name) == (alias, queue):
        return declared
    changes: dict[str, Any] = {"backend": alias, "queue_name": queue}
    if isinstance(headers.get(_PRIORITY), int):
        changes["priority"] = headers[_PRIORITY]
    with suppress(KeyError, TypeError, ValueError):
        changes["run_after"] = dt.datetime.fromisoformat(headers[_RUN_AFTER])
    return copy_task(declared, **changes)


def restore_arguments(
    args: Sequence[Any], kwargs: dict[str, Any], headers: Mapping[str, Any]
) -> tuple[list[Any], dict[str, Any]]:
    """Turn the keywords that dibs 0.4 and older have stored by position into keywords again."""
    names = headers.get(_KEYWORDS)
    if not isinstance(names, list) or len(names) > len(args):
        return list(args), kwargs
    count = len(args) - len(names)
    return list(args[:count]), dict(zip(map(str, names), args[count:], strict=True)) | kwargs


def unannotated_signature(task: Task, *, has_supplied: bool = False) -> inspect.Signature:
    """Return the signature of `enqueue`: without the context and the checkpoints, and without annotations.

    `has_supplied` keeps the parameters for which a decorator supplies the arguments.
    """
    parameters = _parameters(task)
    if hasattr(task.func, "__wrapped__") and not has_supplied:
        parameters = list(read_parameters(task.func).signature.parameters.values())[bool(task.takes_context) :]
    parameters = [each for each in parameters if not isinstance(each.default, Checkpoint)]
    return inspect.Signature([each.replace(annotation=each.empty) for each in parameters])


def add_checkpoints(signature: inspect.Signature, task: Task) -> inspect.Signature:
    """Return a signature with the task's checkpoints added."""
    added = [
        each.replace(annotation=each.empty) for each in _parameters(task) if isinstance(each.default, Checkpoint)
    ]
    if any(each.kind is not each.KEYWORD_ONLY for each in added):
        return inspect.Signature(_parameters(task))  # dibs refuses this one, and says why
    return inspect.Signature(sorted([*signature.parameters.values(), *added], key=lambda each: each.kind))


def checkpoint_annotations(task: Task) -> dict[str, Any]:
    """Return the annotations of the checkpoints, which restore their values. Raise `BadTask` if one is undefined."""
    found = {}
    for parameter in _parameters(task):
        if isinstance(parameter.default, Checkpoint) and parameter.annotation is not parameter.empty:
            try:
                found[parameter.name] = _resolve(parameter, task, include_extras=True)
            except Exception as error:  # an annotation is an expression, and may raise anything
                raise BadTask(
                    f"The annotation of checkpoint {parameter.name!r} of task {task.module_path} can't be resolved: "
                    f"{error}. Define or import its names above the task, not under TYPE_CHECKING."
                ) from error
    return found


def ended_annotations(task: Task) -> dict[str, Any]:
    """Return the annotations that name `Ended`, which is the only type that a Django task's arguments get back."""
    found = {}
    for parameter in _parameters(task):
        if re.search(r"\bEnded\b", str(parameter.annotation)):
            with suppress(Exception):  # an annotation is an expression, which Django never evaluates
                hints = [_resolve(parameter, task)]
                for hint in hints:
                    hints += typing.get_args(hint)
                if any((typing.get_origin(hint) or hint) is Ended for hint in hints):
                    found[parameter.name] = hints[0]
    return found


def refuse_secrets(task: Task) -> None:
    """Raise `BadTask` for a parameter that is annotated as a `Secret`. It would accept and store a plain value."""
    for parameter in _parameters(task):
        hint = None
        if re.search(r"\bSecret\b", str(parameter.annotation)) and not isinstance(parameter.default, Checkpoint):
            with suppress(Exception):  # see `ended_annotations`
                hint = _resolve(parameter, task)
        if names_secret(hint):
            raise BadTask(
                f"Parameter {parameter.name!r} of task {task.module_path} is annotated with Secret, but Django's "
                "@task takes only JSON. Use @app.task. Or annotate it as str, pass secret.token, and read that with "
                "Secret.from_token(text).value."
            )


def _resolve(parameter: inspect.Parameter, task: Task, *, include_extras: bool = False) -> Any:
    holder = SimpleNamespace(__annotations__={"hint": parameter.annotation})
    return typing.get_type_hints(holder, inspect.unwrap(task.func).__globals__, include_extras=include_extras)["hint"]


def _parameters(task: Task) -> list[inspect.Parameter]:
    signature = inspect.signature(task.func, annotation_format=Format.STRING)
    return list(signature.parameters.values())[bool(task.takes_context) :]


def copy_task(task: Task, **changes: Any) -> Task:
    """Copy a task without validation: a stored job must stay readable after the settings have changed."""
    return _unchecked(
        type(task), {field.name: getattr(task, field.name) for field in dataclasses.fields(task)} | changes
    )


def missing_task(name: str) -> Task:
    """Return a stand-in for a task that no longer exists, so that its jobs can still be reported."""

    def function(*_: object, **__: object) -> None:
        raise ImportError(f"The task {name} cannot be imported.")

    function.__module__, _, function.__name__ = name.rpartition(".")
    function.__qualname__ = function.__name__
    return _unchecked(Task, dict.fromkeys(_FIELDS) | {"func": function, "priority": 0, "takes_context": False})


def _unchecked(kind: Any, fields: dict[str, Any]) -> Task:
    task = object.__new__(kind)
    for name, value in fields.items():
        object.__setattr__(task, name, value)
    return task


def aware(moment: dt.datetime) -> dt.datetime:
    """Read a naive time in the project's time zone."""
    return moment if moment.tzinfo else moment.replace(tzinfo=timezone.get_default_timezone())


def project_time(moment: dt.datetime | None) -> dt.datetime | None:
    """Return a time as the project uses it: naive in its time zone if `USE_TZ` is off."""
    if moment is None or settings.USE_TZ:
        return moment
    return moment.astimezone(timezone.get_default_timezone()).replace(tzinfo=None)
