"""Postpones work until all jobs and records that were stored before it have been read.

The leader sends a numbered barrier to the queue of jobs, and another to the log of flows. When they come back, it has
read everything that was in front of them.
"""

from collections import deque
from collections.abc import Callable, Iterator

import msgspec

from dibs.brokers.rabbitmq.gate.decisions.step import LeaderStep
from dibs.brokers.rabbitmq.gate.flows.state import FlowState
from dibs.brokers.rabbitmq.gate.leader.worker_registry import Peer
from dibs.brokers.rabbitmq.gate.protocol import Barrier, Question


class Asked(msgspec.Struct, frozen=True):
    """A question to answer, and its delivery."""

    question: Question
    receipt: object


class Draining(msgspec.Struct, frozen=True):
    """A move or a purge whose jobs must be selected."""

    peer: Peer


class Orphans(msgspec.Struct, frozen=True):
    """The jobs that a lost worker held. They may wait again."""

    tokens: list[str]


class Change(msgspec.Struct, frozen=True):
    """A call that lets the jobs of an ordered, debounced or covered key start."""

    apply: Callable[[], None]


Work = Asked | Draining | Orphans | Change


class _Deferred(msgspec.Struct, frozen=True):
    """Work, with the barriers that it awaits."""

    barrier: int
    log_barrier: int
    work: Work


class Barriers:
    """The barriers in the queue of jobs. `name` is the term's name."""

    def __init__(self, name: str, flows: FlowState, step: LeaderStep) -> None:
        self._name = name
        self._flows = flows
        self._step = step
        #: The counts of the last barrier that was sent, and of the last one that came back.
        self._sent = self._read = 0
        self._deferred: deque[_Deferred] = deque()

    @property
    def has_read_any(self) -> bool:
        """Whether a barrier has come back from each queue."""
        return self._read > 0 and self._flows.log.has_read(0)

    def send(self) -> None:
        """Send the next barrier."""
        self._sent += 1
        self._step.to_jobs.append(Barrier(self._name, self._sent))

    def on_barrier(self, barrier: Barrier) -> None:
        """Handle a barrier from the queue of jobs. It may be a former leader's."""
        if barrier.owner == self._name:
            self._read = max(self._read, barrier.count)

    def tick(self) -> None:
        """Repeat a barrier that has not come back. A purge on the server may have removed it."""
        if self._read < self._sent:
            self._step.to_jobs.append(Barrier(self._name, self._sent))

    def advance(self, *, is_full: bool) -> None:
        """Send the barrier that deferred work awaits. `is_full` means that the leader can read no more jobs."""
        if self._deferred and self._deferred[-1].barrier > self._sent:
            self.send()
        if is_full:  # a barrier would not come back
            self._read = self._sent
            self._step.to_jobs.clear()

    def defer(self, work: Work) -> None:
        """Postpone work until all jobs and records that were stored before it have been read."""
        self._deferred.append(_Deferred(self._sent + 1, self._flows.log.request_barrier(), work))

    def defer_after_jobs(self, work: Work) -> None:
        """Postpone work until all jobs that were stored before it have been read. It needs no records."""
        self._deferred.append(_Deferred(self._sent + 1, 0, work))

    def take_due(self) -> Iterator[Work]:
        """Remove and yield the work whose barriers are back, oldest first."""
        while self._deferred and self._deferred[0].barrier <= self._read:
            if not self._flows.has_read(self._deferred[0].log_barrier):
                return
            yield self._deferred.popleft().work
