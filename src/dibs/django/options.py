"""The decorator for dibs' own options. It only marks the function, so it works with every backend."""

import inspect
from collections.abc import Callable, Sequence
from typing import Any, Unpack

from dibs import BadOption, BadTask, Cron, Dibs, Every, Header, Limit, TaskOptions, Unique

_MARK = "_dibs_options"


def task_options[F: Callable[..., Any]](
    *,
    tags: str | Header | Sequence[str | Header] | None = None,
    schedule: Cron | Every | None = None,
    unique: bool | str | Header | Sequence[str | Header] | Unique | None = None,
    limit: Limit | Sequence[Limit] | None = None,
    fair: str | Header | Sequence[str | Header] | None = None,
    **options: Unpack[TaskOptions],
) -> Callable[[F], F]:
    """Give a Django task the options of `Dibs.task`. Put it below `@task`. Other backends ignore it.

    Raises:
        BadOption: a value is invalid, or the option is `queue` or `priority`, which Django's `@task` sets.
        BadTask: the decorator is above `@task`.
    """
    if options.keys() & {"queue", "priority", "name"}:
        raise BadOption("Django sets a task's name, queue and priority. Use @task(queue_name=..., priority=...).")
    Dibs("memory://").task(**options)  # finds mistakes even if another backend is configured
    named = {"tags": tags, "schedule": schedule, "unique": unique, "limit": limit, "fair": fair}
    given = {name: value for name, value in named.items() if value is not None}

    def mark(function: F) -> F:
        _require_function(function)
        setattr(function, _MARK, {**options_of(function), **options, **given})
        return function

    return mark


def _require_function(function: object) -> None:
    if not inspect.isfunction(function):
        raise BadTask("@task_options needs the function itself. Put it below @task.")


def options_of(function: object) -> dict[str, Any]:
    """Return a copy of the options with which a function is marked."""
    return dict(getattr(function, _MARK, {}))
