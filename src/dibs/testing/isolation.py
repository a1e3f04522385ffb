"""Replaces the brokers of all apps, and the clock, for the duration of a sandbox."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from dibs.app import APPS, Dibs
from dibs.brokers.contract import Broker
from dibs.client.connection import CommitCallback, LazyBroker
from dibs.client.state import state_of
from dibs.model import message
from dibs.testing.clock import Clock
from dibs.testing.worker import InlineWorker


@contextmanager
def isolated(worker: InlineWorker, clock: Clock) -> Iterator[None]:
    """Connect existing and new apps to the worker's brokers. Afterwards each app has its own broker again."""

    def isolate(app: Dibs) -> None:
        _connect(app, _SandboxConnection(app, worker))

    _isolate_all(isolate)
    outer_clock, message.clock = message.clock, clock
    try:
        yield
    finally:
        message.clock = outer_clock
        APPS.sandboxes.remove(isolate)
        for app in APPS.all():
            if isinstance(connection := state_of(app).connection, _SandboxConnection):
                _connect(app, connection.outer)


def _isolate_all(isolate: Callable[[Dibs], None]) -> None:
    """Isolate every app. Inside the generator, the loop's variable would keep one alive."""
    for app in APPS.all():
        isolate(app)
    APPS.sandboxes.append(isolate)


def _connect(app: Dibs, connection: LazyBroker) -> None:
    state_of(app).connection = connection
    state_of(app).queues.forget()


class _SandboxConnection(LazyBroker):
    def __init__(self, app: Dibs, worker: InlineWorker) -> None:
        super().__init__(
            "memory://",
            namespace=app.namespace,
            handover_timeout=1,
            may_declare=True,
            locator=lambda _, address: address,
        )
        self.outer = state_of(app).connection
        self._app = app
        self._worker = worker

    @property
    def broker(self) -> Broker:
        self._worker.flush()
        return self._worker.broker_of(self._app)

    def follow_commit(self, connection: object, callback: CommitCallback) -> None:
        self._worker.transactions.django.follow(connection, callback)

    def use(self, url: str | None, *, may_create: bool | None, timeout: float) -> None:
        """Configure the app for the time after the sandbox."""
        self.outer.use(url, may_create=may_create, timeout=timeout)

    def close(self) -> None:
        self.outer.close()
