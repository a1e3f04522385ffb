"""Finds a decorator above a task or a consumer. A job calls the registered function, and would skip it."""

import inspect
import sys
from types import FunctionType
from typing import Any

from dibs.app import Dibs
from dibs.functions.decorators import name_decorator
from dibs.task import Task


def find_skipped(app: Dibs) -> str:
    """Return an error text if the jobs of an app would skip a decorator, or else ""."""
    registered = [*app.tasks.values(), *(listener.function for listener in app.listeners.values())]
    return next(filter(None, map(explain_skipped, registered)), "")


def explain_skipped(registered: Any) -> str:
    """Return an error text if a wrapper has taken the place of a task or a consumer in its module, or else ""."""
    module, name = getattr(registered, "__module__", ""), getattr(registered, "__qualname__", "")
    found = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    if found is registered or not callable(found) or isinstance(found, Task):
        return ""
    inner = inspect.unwrap(found, stop=lambda each: each is registered)
    lacks_wraps = type(inner) is FunctionType and "<locals>" in inner.__qualname__
    if inner is registered or lacks_wraps or not callable(inner):  # a task of `django.tasks` is not callable
        return (
            f"Jobs would skip the decorator {name_decorator(found)} of {module}.{name}, because it stands above the "
            "one that registers the function. Move it below that one. If it is meant only for callers, give its "
            "result another name."
        )
    return ""
