"""Gives checkpoints to a Django task that runs without a job of dibs.

`Task.call` and other backends would pass the parameter's default, whose value all calls would share. Django has no
hook for a call, and the backend need not be dibs, so this wraps the methods of the class.
"""

import functools
import inspect
import sys
from collections.abc import Callable
from copy import deepcopy
from importlib import import_module
from typing import Any

from dibs import Checkpoint
from dibs.django.config import HAS_TASKS


def checkpoints_of(function: Callable[..., Any]) -> dict[str, Checkpoint[Any]]:
    """Return the defaults of a function's checkpoints, also through decorators."""
    defaults = getattr(inspect.unwrap(function), "__kwdefaults__", None) or {}
    return {name: default for name, default in defaults.items() if isinstance(default, Checkpoint)}


@functools.cache
def supply_checkpoints() -> None:
    """Make `call` and `acall` pass new checkpoints, for Django's tasks and those of an installed backport."""
    if HAS_TASKS:
        _wrap_calls(import_module("django.tasks").Task)
    if (backport := sys.modules.get("django_tasks.base")) is not None:
        _wrap_calls(backport.Task)


def _wrap_calls(kind: Any) -> None:
    original_call, original_acall = kind.call, kind.acall

    @functools.wraps(original_call)
    def call(task: Any, /, *args: Any, **kwargs: Any) -> Any:
        return original_call(task, *args, **_new_checkpoints(task) | kwargs)

    @functools.wraps(original_acall)
    async def acall(task: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await original_acall(task, *args, **_new_checkpoints(task) | kwargs)

    kind.call, kind.acall = call, acall


def _new_checkpoints(task: Any) -> dict[str, Any]:
    return {name: Checkpoint(deepcopy(default.value)) for name, default in checkpoints_of(task.func).items()}
