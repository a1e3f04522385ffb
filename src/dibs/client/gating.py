"""What an app's unique, limited and fair tasks require of its broker."""

from collections.abc import Iterable, Sequence

import msgspec

from dibs.brokers.contract import Broker, Consumer
from dibs.errors import BadOption
from dibs.header import name_of
from dibs.limit import Limit, format_terms
from dibs.model.keys import Declared, to_terms


class Gating(msgspec.Struct):
    """An app's limits and unique tasks. The executor sends them to the supervisor, which does not import the app."""

    limits: dict[str, Declared] = {}
    unique_tasks: list[str] = []
    has_fair_tasks: bool = False
    #: Each task's limits, with the names in their `by`.
    limits_by_task: dict[str, dict[str, frozenset[str]]] = {}

    @property
    def is_used(self) -> bool:
        """Whether the app has a task with gated jobs."""
        return bool(self.limits or self.unique_tasks or self.has_fair_tasks)

    @property
    def extended_limits(self) -> dict[str, Declared]:
        """The limits that a task uses with a cost, or with another limit."""
        joint = {name for names in self.limits_by_task.values() if len(names) > 1 for name in names}
        return {name: terms for name, terms in self.limits.items() if name in joint or to_terms(terms).has_costs}

    def add(self, task: str, limits: Sequence[Limit], *, is_unique: bool, is_fair: bool = False) -> None:
        """Register a task's options, or raise `BadOption` if one of its limits has other terms in this app."""
        declared: dict[str, Declared] = {}
        for limit in limits:
            terms = limit._terms  # noqa: SLF001 -- not part of the public interface
            other = to_terms(self.limits.get(limit.name, terms))
            if other.allowing(terms.max_cost) != terms.allowing(other.max_cost):  # each task has its own cost
                raise BadOption(
                    f"Limit {limit.name!r} has {format_terms(terms)} for task {task}, but {format_terms(other)} for "
                    "another task. Declare the Limit once and use it in both, or give them different names."
                )
            declared[limit.name] = other.allowing(terms.max_cost).compact()
        if declared:
            self.limits.update(declared)
            self.limits_by_task[task] = {each.name: frozenset(map(name_of, each._parameters)) for each in limits}  # noqa: SLF001
        self.has_fair_tasks |= is_fair
        if is_unique:
            self.unique_tasks.append(task)

    def consume(self, broker: Broker, queues: Iterable[str], *, limit: int) -> Consumer:
        """Return a new consumer that has declared the limits."""
        if self.unique_tasks:
            require_ledger(broker, self.unique_tasks[0])
        consumer = broker.consume(tuple(queues), limit=limit)
        if self.is_used:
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
