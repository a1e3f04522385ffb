"""Finds out when the plain jobs of a task with a new order or debounce have all reached the leader.

They wait in their own queue, and get their keys when a worker receives them. The leader asks the workers in rounds.
One round must show that the queue has no older job, and a later one that no worker still has any. A barrier then
shows that their copies are read.
"""

from functools import partial

from dibs.brokers.rabbitmq.gate.decisions.barriers import Barriers, Change
from dibs.brokers.rabbitmq.gate.decisions.declarations import Pair
from dibs.brokers.rabbitmq.gate.leader.worker_registry import Peer, WorkerRegistry
from dibs.brokers.rabbitmq.gate.protocol import PlainAnswer, PlainQuestion


class PlainBacklog:
    """The tasks that may still have plain jobs, each with its queue."""

    def __init__(self, registry: WorkerRegistry, barriers: Barriers) -> None:
        self._registry = registry
        self._barriers = barriers
        self.pairs: set[Pair] = set()
        #: Those whose queue is paused or has no worker. Waiting for them might never end.
        self.unserved: set[Pair] = set()
        self._since = self._round = 0
        #: The workers of this round, each with the queue of each task in its question.
        self._asked: dict[Peer, dict[str, str]] = {}
        #: Those for which the last round found no job.
        self._clear: set[Pair] = set()
        self._is_round_due = False

    def add(self, pair: Pair, now: int) -> None:
        """Begin to wait for the jobs that were enqueued until now."""
        self.pairs.add(pair)
        self._since, self._is_round_due, self._asked = now, True, {}

    def remove(self, pair: Pair) -> None:
        """Stop waiting for these jobs."""
        for pairs in (self.pairs, self.unserved, self._clear):
            pairs.discard(pair)

    def on_answer(self, answer: PlainAnswer) -> None:
        """Keep a worker's answer for `advance`."""
        peer = self._registry.peers.get(answer.inbox)
        if peer is not None and peer in self._asked:
            peer.code.plain_answer = answer

    def advance(self, *, may_repeat: bool) -> bool:
        """Ask the workers, and return whether a round has ended. `may_repeat` allows one after a round with jobs."""
        if not self.pairs:
            return False
        registrations = self._registry.registrations()
        served = {
            queue for peer in registrations if peer.report.offer.reconciles for queue in peer.report.offer.queues
        }
        self.unserved = {pair for pair in self.pairs if pair[1] not in served}
        self._asked = {peer: asked for peer, asked in self._asked.items() if peer.inbox in self._registry.peers}
        answers = {peer: peer.code.plain_answer for peer in self._asked if peer.code.plain_answer is not None}
        has_ended = 0 < len(self._asked) == sum(answer.round == self._round for answer in answers.values())
        if has_ended:
            self._evaluate(answers)
        if (pairs := sorted(self.pairs - self.unserved)) and (may_repeat or self._is_round_due):
            if not self._asked:  # otherwise the question is repeated, because it may have been lost
                self._round += 1
                for peer, registration in registrations.items():
                    if queues := {task: queue for task, queue in pairs if queue in registration.queues}:
                        self._asked[peer] = queues
            self._is_round_due = False
            for peer, queues in self._asked.items():
                peer.code.plain_question, peer.needs_order = PlainQuestion(self._round, queues, self._since), True
        return has_ended

    def _evaluate(self, answers: dict[Peer, PlainAnswer]) -> None:
        passed = {(task, self._asked[peer].get(task)) for peer, answer in answers.items() for task in answer.passed}
        held = {
            (task, queue)
            for peer, answer in answers.items()
            for task in answer.held
            for queue in (peer.code.registration.queues if peer.code.registration else ())
        }
        clear = self.pairs.intersection(passed) - held
        for pair in clear & self._clear:
            self._barriers.defer_after_jobs(Change(partial(self.remove, pair)))
        self._is_round_due, self._clear, self._asked = bool(clear - self._clear), clear, {}
