"""Runs the schedules of a sandbox's apps."""

from __future__ import annotations

import gc
import math

from dibs.app import APPS, Dibs
from dibs.brokers.memory.schedules import MemoryScheduler
from dibs.model.message import now_ms
from dibs.schedules.members import Member
from dibs.testing.worker import InlineWorker


class Ticker:
    """One scheduler per app, as if a worker had just started."""

    def __init__(self, worker: InlineWorker) -> None:
        self._worker = worker
        self._schedulers: dict[Dibs, MemoryScheduler] = {}

    def poll(self) -> list[int]:
        """Enqueue the due ticks, and return the time of each app's next one."""
        now = now_ms()
        for app, broker in self._worker.brokers.copy().items():
            if app not in self._schedulers:
                member = Member(started=now, queues=tuple(app.queue_names), declared=app.schedules._pack())
                self._schedulers[app] = MemoryScheduler(broker.store, member)
        waits = [scheduler.poll() for scheduler in self._schedulers.values()]
        return [now + max(1, round(wait * 1000)) for wait in waits if wait < math.inf]

    def close(self) -> None:
        """Stop the schedulers. The next `poll` starts new ones."""
        while self._schedulers:
            self._schedulers.popitem()[1].close()


def add_scheduled_apps(worker: InlineWorker) -> None:
    """Give the worker the apps that declare schedules, although the test has not used them.

    A factory leaves the apps of earlier tests behind. They are garbage, or a newer app has the same schedules.
    """
    if len(APPS.all()) > 1 and _unused_scheduled_apps(worker):
        gc.collect()
    for app in _unused_scheduled_apps(worker):
        worker.broker_of(app)


def _unused_scheduled_apps(worker: InlineWorker) -> list[Dibs]:
    newest = {
        (app.namespace, name): app for app in [*APPS.all(), *worker.brokers] for name in app.schedules._declared
    }
    return [app for app in newest.values() if app not in worker.brokers]
