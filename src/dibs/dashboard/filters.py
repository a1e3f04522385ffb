"""The queue and task of a page's filter: short task names are completed, and unknown names are reported."""

from typing import NamedTuple

from dibs.dashboard.source import DataSource
from dibs.text.spelling import full_task_name, nearest


class Filters(NamedTuple):
    """The names to filter by."""

    queue: str | None
    task: str | None
    #: For "queue" or "task", if the name is unknown: the nearest known names.
    unknown: dict[str, list[str]]


def resolve(source: DataSource, queue: str | None, task: str | None) -> Filters:
    """Return the names that the typed ones stand for."""
    unknown: dict[str, list[str]] = {}
    snapshot = source.status()
    if queue is not None and queue not in (queues := {info.name for info in snapshot.queues}):
        queues.update(() if snapshot.no_ledger else source.ledger.queues())
        queue = queue if queue in queues else queue.strip()
        if queue not in queues:
            unknown["queue"] = nearest(queue, queues)
    if task is not None and task not in source.tasks():
        tasks = source.all_tasks()
        task = full_task_name(task, tasks)
        if task not in tasks:
            unknown["task"] = nearest(task, tasks)
    return Filters(queue, task, unknown)
