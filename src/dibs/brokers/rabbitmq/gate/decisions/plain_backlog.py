"""Finds out when the plain jobs of a task with a new order or debounce have all reached the owner.

They wait in their own queue, and get their keys when a worker receives them. The owner asks the workers in rounds.
One round must show that the queue has no older job, and a later one that no worker still has any. A marker then
shows that their copies are read.
"""

from __future__ import annotations

from functools import partial

from dibs.brokers.rabbitmq.gate.decisions.markers import Change, Markers
from dibs.brokers.rabbitmq.gate.protocol import PlainAnswer, PlainQuestion
from dibs.brokers.rabbitmq.gate.worker_registry import Peer, WorkerRegistry


class PlainBacklog:
    """The tasks that may still have plain jobs."""

    def __init__(self, registry: WorkerRegistry, markers: Markers) -> None:
        self._registry = registry
        self._markers = markers
        #: The queue of each task.
        self.queues: dict[str, str] = {}
        #: The tasks whose queue is paused or has no worker. Waiting for them might never end.
        self.unserved: set[str] = set()
        self._since = self._round = 0
        self._asked: list[Peer] = []
        #: The tasks for which the last round found no job.
        self._clear: set[str] = set()
        self._is_round_due = False

    def add(self, task: str, queue: str, now: int) -> None:
        """Begin to wait for the jobs that were enqueued until now."""
        self.queues[task], self._since, self._is_round_due = queue, now, True
        self._asked = []

    def remove(self, task: str) -> None:
        """Stop waiting for a task's jobs."""
        self.queues.pop(task, None)
        self.unserved.discard(task)
        self._clear.discard(task)

    def on_answer(self, answer: PlainAnswer) -> None:
        """Keep a worker's answer for `advance`."""
        peer = self._registry.peers.get(answer.inbox)
        if peer is not None and peer in self._asked:
            peer.code.plain_answer = answer

    def advance(self, *, may_repeat: bool) -> bool:
        """Ask the workers, and return whether a round has ended. `may_repeat` allows one after a round with jobs."""
        if not self.queues:
            return False
        workers = [peer for peer in self._registry.peers.values() if peer.code.member is not None]
        served = {queue for peer in workers if peer.report.offer.reconciles for queue in peer.report.offer.queues}
        self.unserved = {task for task, queue in self.queues.items() if queue not in served}
        self._asked = [peer for peer in self._asked if peer.inbox in self._registry.peers]
        answers = [peer.code.plain_answer for peer in self._asked if peer.code.plain_answer is not None]
        has_ended = 0 < len(self._asked) == sum(answer.round == self._round for answer in answers)
        if has_ended:
            self._evaluate(answers)
        queues = {task: queue for task, queue in self.queues.items() if queue in served}
        if queues and (may_repeat or self._is_round_due):
            if not self._asked:  # otherwise the question is repeated, because it may have been lost
                self._round, self._asked = self._round + 1, workers
            self._is_round_due = False
            for peer in self._asked:
                peer.code.plain_question, peer.needs_order = PlainQuestion(self._round, queues, self._since), True
        return has_ended

    def _evaluate(self, answers: list[PlainAnswer]) -> None:
        passed = {task for answer in answers for task in answer.passed}
        clear = passed.intersection(self.queues).difference(*(answer.held for answer in answers))
        for task in clear & self._clear:
            self._markers.defer_after_jobs(Change(partial(self.remove, task)))
        self._is_round_due, self._clear, self._asked = bool(clear - self._clear), clear, []
