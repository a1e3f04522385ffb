"""What an app's unique and limited tasks require of its broker."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from dibs.brokers.contract import Broker, Consumer
from dibs.errors import BadOption
from dibs.limit import Limit


class Gating(msgspec.Struct):
    """An app's limits and unique tasks. The executor sends them to the supervisor, which does not import the app."""

    limits: dict[str, int] = {}
    unique_tasks: list[str] = []

    def add(self, task: str, limit: Limit | None, *, is_unique: bool) -> None:
        """Register a task's options, or raise `BadOption` if its limit has another number in this app."""
        if limit is not None and (other := self.limits.setdefault(limit.name, limit.running)) != limit.running:
            raise BadOption(
                f"Limit {limit.name!r} has running={limit.running} for task {task}, but running={other} for another "
                "task. Declare the Limit once and use it in both, or give them different names."
            )
        if is_unique:
            self.unique_tasks.append(task)

    def consume(self, broker: Broker, queues: Iterable[str], *, limit: int) -> Consumer:
        """Return a new consumer that has declared the limits."""
        if self.unique_tasks:
            require_ledger(broker, self.unique_tasks[0])
        consumer = broker.consume(tuple(queues), limit=limit)
        if self.limits or self.unique_tasks:
            try:
                consumer.declare_limits(self.limits)
            except BaseException:
                consumer.close()
                raise
        return consumer


def require_ledger(broker: Broker, task: str | None) -> None:
    """Raise `BadOption` if this broker cannot serve a unique task."""
    if not broker.capabilities.has_ledger:
        raise BadOption(
            f"Task {task} is unique, which needs the ledger to record merged calls. Remove ledger=off from the URL."
        )
