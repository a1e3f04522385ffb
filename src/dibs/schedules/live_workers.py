"""Checks a schedule against the running workers: its task's current options, and whether its jobs can run."""

from collections.abc import Iterable

from dibs.schedules import stalls
from dibs.schedules.records import Definition
from dibs.schedules.registrations import Registration
from dibs.schedules.task_catalog import Catalog, follow, unpack_catalog


class LiveWorkers:
    """A snapshot of the workers. A worker without a catalog may have any task, and one without queues any queue."""

    def __init__(self, workers: Iterable[Registration]) -> None:
        newest_first = sorted(workers, key=lambda worker: worker.started)[::-1]
        kinds = dict.fromkeys((worker.catalog, worker.queues) for worker in newest_first)
        self._kinds = [(unpack_catalog(packed) if packed else None, queues) for packed, queues in kinds]

    def follow(self, definition: Definition) -> Definition:
        """Apply the options of the newest worker that has the task. Prefer workers that also consume its queue."""
        task = definition.template.task or ""
        knowing = [(catalog, queues) for catalog, queues in self._kinds if catalog and task in catalog.tasks]
        running = [(catalog, queues) for catalog, queues in knowing if catalog.tasks[task].queue in queues]
        return follow(definition, (running or knowing)[0][0]) if knowing else definition

    def find_obstacle(self, definition: Definition) -> str | None:
        """Return why no worker would run a job of this schedule."""
        queue, task = definition.template.queue, definition.template.task or ""
        if not self._consumers_of(queue):
            return stalls.unserved(queue)
        return stalls.unknown_task(task, queue) if self.lacks_task(definition) else None

    def lacks_task(self, definition: Definition) -> bool:
        """Return whether the schedule's queue has workers, and certainly none of them has its task."""
        catalogs, task = self._consumers_of(definition.template.queue), definition.template.task
        return bool(catalogs) and all(each and each.is_complete and task not in each.tasks for each in catalogs)

    def is_stranded(self, definition: Definition, *, queue: str, task: str | None) -> bool:
        """Return whether a waiting job has a queue or a task that neither its schedule nor any worker still uses.

        A job like the schedule's next one is never stranded: releasing it would pile up jobs that cannot run.
        """
        catalogs = self._consumers_of(queue)
        if task not in {None, definition.template.task}:
            return all(catalog and task not in catalog.tasks for catalog in catalogs)
        return queue != definition.template.queue and not catalogs

    def _consumers_of(self, queue: str) -> list[Catalog | None]:
        return [catalog for catalog, queues in self._kinds if queue in queues or not queues]


def tags_of(workers: Iterable[Registration]) -> set[tuple[str, str]]:
    """Return each task of these workers with each value of its `tags=`. A `Header` is given as its `repr`."""
    catalogs = map(unpack_catalog, {worker.catalog for worker in workers if worker.catalog})
    return {
        (name, tag) for catalog in catalogs for name, task in catalog.tasks.items() for tag in task.selection.tags
    }
