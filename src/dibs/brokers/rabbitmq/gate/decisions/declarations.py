"""Finds the declaration that counts for each task, and tells every worker its `Standing`."""

from __future__ import annotations

from msgspec.structs import replace

from dibs.brokers.rabbitmq.gate.worker_registry import Peer, WorkerRegistry
from dibs.brokers.reconciling import current_tasks, find_standing, mark_disputed
from dibs.schedules.catalog import TaskEntry, unpack_catalog
from dibs.schedules.members import Member


class Declarations:
    """What follows from the workers' catalogs."""

    def __init__(self, registry: WorkerRegistry) -> None:
        self._registry = registry
        #: The tasks that a worker can reconcile.
        self.tasks: dict[str, TaskEntry] = {}
        #: The queue and task of the jobs that have waited in this term.
        self._waiting: set[tuple[str, str]] = set()

    def add_waiting(self, queue: str, task: str) -> None:
        """Record that a job waits. A worker's `find_task` may know its task."""
        if (queue, task) not in self._waiting:
            self._waiting.add((queue, task))
            self._registry.are_standings_outdated |= task not in self.tasks

    def update(self) -> bool:
        """Compare the workers again if they have changed. Return whether they had."""
        if not self._registry.are_standings_outdated:
            return False
        self._registry.are_standings_outdated = False
        members = {peer: peer.code.member for peer in self._registry.peers.values() if peer.code.member is not None}
        disputed, names = self._find_disputed(list(members.values())), set[str]()
        with_other_keys = set[str]()
        for peer, member in members.items():
            waiting = [task for queue, task in self._waiting if queue in member.queues]
            standing = find_standing(member, members.values(), waiting)
            standing = replace(standing, current=standing.current - disputed)
            if standing != peer.code.standing:
                peer.code.standing, peer.code.needs_standing, peer.needs_order = standing, True, True
            if peer.report.offer.reconciles:
                names |= standing.current
                with_other_keys |= standing.disputed
        tasks = current_tasks(members.values())
        tasks = {name: tasks[name] for name in names if tasks[name].declaration is not None}
        self.tasks = mark_disputed(tasks, with_other_keys)
        return True

    def has_old_order(self, limit: str) -> bool:
        """Return whether a worker of 0.3.0 has this ordered limit. It has recorded no declaration."""
        offers = (peer.report.offer for peer in self._old_workers())
        return any(limit in offer.terms and offer.terms[limit].is_ordered for offer in offers)

    def _find_disputed(self, members: list[Member]) -> set[str]:
        """Return the tasks whose queue has a newer worker of 0.3.0, as in a rollback. Its catalog is unknown."""
        disputed: set[str] = set()
        for peer in self._old_workers():
            offer = peer.report.offer
            newer = current_tasks(each for each in members if each.started >= offer.declared // 1_000_000)
            for packed in {member.catalog for member in members}:
                tasks = unpack_catalog(packed).tasks
                disputed.update(name for name in tasks.keys() - newer.keys() if tasks[name].queue in offer.queues)
        return disputed

    def _old_workers(self) -> list[Peer]:
        return [peer for peer in self._registry.peers.values() if peer.report.offer.reconciles is None]
