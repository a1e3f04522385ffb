"""Applies changed declarations to the waiting jobs inside `app.drain()`, as a worker does."""

from __future__ import annotations

import time

from dibs.brokers.contract import Consumer
from dibs.brokers.reconciling import MergeGuard, with_tasks
from dibs.execution.runner import Runner
from dibs.operations.schedule_catalog import describe_late
from dibs.process.readable import is_readable
from dibs.schedules.registrations import Registration
from dibs.task import AnyTask

#: Seconds between two checks for a batch, and the longest wait for one.
_POLL, _TIMEOUT = 0.01, 10.0


class DrainReconciling:
    """Revises each batch on the calling thread. Close it before the consumer."""

    def __init__(self, consumer: Consumer, runner: Runner, member: Registration) -> None:
        self._consumer = consumer
        self._runner = runner
        self._member = member
        self._reconciler = consumer.reconcile(member)
        self._guard = MergeGuard(member.started)
        self._asked: frozenset[str] = frozenset()
        #: Seconds of waiting since the last batch.
        self._waited = 0.0
        runner.on_load = self._declare

    def catch_up(self) -> None:
        """Wait for the passes that are due. On a broker that pushes, a pass may instead wait for `receive`."""
        while self.poll():
            self.wait()
            self._consumer.receive(0)

    def poll(self) -> bool:
        """Revise the batches that are there, and return whether more are worth waiting for."""
        reconciler = self._reconciler
        while batch := reconciler.take():
            ours = [message for message in batch if message.queue in reconciler.standing.queues]
            revised = self._runner.revise_waiting(ours)
            reconciler.store(self._guard.choose(ours, revised, reconciler.standing))
            self._waited = 0.0
        if missing := reconciler.standing.missing - self._asked:
            self._asked |= missing
            self._runner.revise_waiting((), missing)
        self._runner.overruled = reconciler.standing.overruled
        return not reconciler.is_caught_up and self._waited < _TIMEOUT

    def wait(self) -> None:
        """Wait a moment for news from the broker."""
        start = time.monotonic()
        is_readable(self._consumer, 0.0 if self._consumer.timeout() == 0 else _POLL)
        self._waited += time.monotonic() - start

    def close(self) -> None:
        """Leave the rest to the workers."""
        self._reconciler.close()

    def _declare(self, task: AnyTask) -> None:
        self._member = with_tasks(self._member, {task.name: describe_late(task)})
        self._reconciler.update(self._member)
