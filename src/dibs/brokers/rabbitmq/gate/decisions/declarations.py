"""Finds the declaration that counts for each task and queue, and tells every worker its `Standing`."""

from dibs.brokers.rabbitmq.gate.leader.worker_registry import WorkerRegistry
from dibs.brokers.reconciling import Precedence, mark_disputed
from dibs.schedules.task_catalog import TaskEntry, unpack_catalog

#: A task and a queue.
Pair = tuple[str, str]


class Declarations:
    """The active version of each task, from the workers' catalogs."""

    def __init__(self, registry: WorkerRegistry) -> None:
        self._registry = registry
        self._precedence = Precedence(())
        #: The declarations that a worker can apply: each task in its own queue, and in those where its jobs have
        #: waited.
        self.tasks: dict[Pair, TaskEntry] = {}
        #: The jobs that have waited in this term.
        self._waiting: set[Pair] = set()

    def add_waiting(self, pair: Pair) -> None:
        """Record that a job waits. A worker's `find_task` may know its task."""
        if pair not in self._waiting:
            self._waiting.add(pair)
            self._registry.are_standings_outdated |= pair not in self.tasks

    def update(self) -> bool:
        """Compare the workers again if they have changed. Return whether they had."""
        if not self._registry.are_standings_outdated:
            return False
        self._registry.are_standings_outdated = False
        registrations = self._registry.registrations()
        self._precedence = precedence = Precedence(registrations.values())
        for peer, registration in registrations.items():
            standing = precedence.standing(registration, self._waiting)
            if standing != peer.code.standing:
                peer.code.standing, peer.code.needs_standing, peer.needs_order = standing, True, True
        catalogs = (
            unpack_catalog(packed).tasks
            for packed in {registration.catalog for registration in registrations.values()}
        )
        pairs = self._waiting.union((name, task.queue) for tasks in catalogs for name, task in tasks.items())
        self.tasks = {}
        for name, queue in pairs:
            task = precedence.find(name, queue)
            able = next((peer.code.standing for peer in registrations if peer.may_reconcile(name, queue)), None)
            if task is not None and able is not None:
                self.tasks[name, queue] = mark_disputed(task) if name in able.disputed else task
        return True

    def queues(self, pair: Pair) -> set[str]:
        """Return all queues in which the same declaration counts as for this pair."""
        task = self._precedence.find(*pair)
        return set() if task is None else set(self._precedence.queues(pair[0], task))
