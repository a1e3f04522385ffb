"""Runs the schedules of a sandbox's apps."""

import gc
import math
from contextlib import ExitStack, closing
from typing import cast

from dibs.app import APPS, Dibs
from dibs.brokers.sql.schedules.scheduler import SqlScheduler
from dibs.client.state import state_of
from dibs.model.message import now_ms
from dibs.schedules.registrations import Registration
from dibs.testing.worker import InlineWorker


class Ticker:
    """One scheduler per app, as if a worker had just started."""

    def __init__(self, worker: InlineWorker) -> None:
        self._worker = worker
        self._schedulers: dict[Dibs, SqlScheduler] = {}
        self._consumers = ExitStack()

    def poll(self) -> list[int]:
        """Enqueue the due ticks, and return the time of each app's next one."""
        now = now_ms()
        for app, broker in self._worker.brokers.copy().items():
            if app not in self._schedulers:
                declared = app.schedules._pack()  # noqa: SLF001 -- not part of the public interface
                member = Registration(started=now, queues=tuple(app.queue_names), declared=declared)
                consumer = self._consumers.enter_context(closing(broker.consume([], limit=0)))
                self._schedulers[app] = cast("SqlScheduler", consumer.schedule(member))
        for scheduler in self._schedulers.values():
            while scheduler.poll() == 0:  # it handles one batch at a time
                pass
        return [int(each.next_tick) for each in self._schedulers.values() if each.next_tick < math.inf]

    def close(self) -> None:
        """Stop the schedulers. The next `poll` starts new ones."""
        self._schedulers.clear()
        self._consumers.close()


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
        (app.namespace, name): app for app in [*APPS.all(), *worker.brokers] for name in state_of(app).schedules
    }
    return [app for app in newest.values() if app not in worker.brokers]
