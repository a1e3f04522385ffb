"""Describes an app's tasks for the stored schedules that follow their options."""

from __future__ import annotations

import zlib
from collections.abc import Iterable

from dibs.limit import Limit, Unique, check_names
from dibs.schedules.catalog import Catalog, DerivedOptions, TaskEntry
from dibs.task import AnyTask


def make_catalog(tasks: Iterable[AnyTask], queues: frozenset[str], *, is_complete: bool) -> Catalog:
    """Return the catalog of these tasks."""
    return Catalog(tasks={task.name: _describe(task) for task in tasks}, queues=queues, is_complete=is_complete)


def _describe(task: AnyTask) -> TaskEntry:
    template, rule = task._template, task._key_rule  # noqa: SLF001
    return TaskEntry(
        queue=template.queue,
        priority=template.priority,
        keep=template.keep,
        expires=task.options.deadline(0),
        is_private=template.is_private,
        selection=selection_of(task),
        limit_name=rule.limit.name if rule and rule.limit else "",
        skips=rule is not None and rule.skips,
        debounce=rule.debounce if rule else 0,
        max_wait=rule.max_wait if rule else 0,
    )


def selection_of(task: AnyTask) -> DerivedOptions:
    """Return what the task derives from a call's arguments."""
    tags, unique, limit, fair = task._selections  # noqa: SLF001
    by_unique = by_limit = ""
    if unique is not None and unique is not False:
        option = unique if isinstance(unique, Unique) else Unique(unique)  # type: ignore[arg-type]
        by_unique = _digest(task, "", option._parameters)  # noqa: SLF001
    if isinstance(limit, Limit):
        by_limit = _digest(task, limit.name, limit._parameters)  # noqa: SLF001
    by_fair = "" if fair is None else _digest(task, "", check_names("fair=", fair))
    return DerivedOptions(tuple(sorted(map(str, tags))), by_unique, by_limit, by_fair)


def _digest(task: AnyTask, name: str, selected: tuple[object, ...] | None) -> str:
    """Cover the place and the default of each selected parameter. None selects all."""
    parameters = [
        (place, each.name, each.default if isinstance(each.default, str | int | float | None) else "")
        for place, each in enumerate(task.signature._signature.parameters.values())  # noqa: SLF001
        if selected is None or each.name in selected
    ]
    return f"{zlib.crc32(ascii((name, selected, parameters)).encode()):08x}"
