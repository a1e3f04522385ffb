"""The queues that an app names, its families of queues, and their types."""

from collections.abc import Sequence
from typing import Literal

from dibs.brokers.contract import Broker, Queue
from dibs.errors import BadOption, UnknownQueue
from dibs.model.message import Message
from dibs.model.names import check_family, check_queue_name, family_of, is_family

QueueType = Literal["quorum", "plain-quorum", "classic"]


class Queues:
    """The queues of tasks, consumers and `app.queue`. For the type: `app.queue`, a consumer, then a family."""

    def __init__(self) -> None:
        self._names: set[str] = set()
        #: Replaced and never changed, so that other threads can read it.
        self.families: frozenset[str] = frozenset()
        self._of_tasks: dict[str, QueueType] = {}
        self._of_consumers: dict[str, QueueType] = {}
        self._chosen: dict[str, QueueType] = {}
        self._undeclared: set[str] = set()

    @property
    def names(self) -> frozenset[str]:
        """The names of all queues."""
        return frozenset(self._names)

    def accepts(self, name: str) -> bool:
        """Tell whether the app names this queue, or has a family for it."""
        return name in self._names or family_of(name, self.families) is not None

    def in_use(self, broker: Broker) -> frozenset[str]:
        """Return the names of all queues, and of the queues of families that the broker knows."""
        if not self.families:
            return self.names
        return self.names.union(filter(self.accepts, (info.name for info in broker.queues())))

    def add_tasks(self, name: str) -> None:
        """Add a task's queue, which is a quorum queue by default."""
        self._of_tasks[name] = "quorum"
        self._add(name)

    def add_consumer(self, name: str) -> None:
        """Add a consumer's queue. It is a classic queue, as other programs usually declare it."""
        self._of_consumers[name] = "classic"
        self._add(name)

    def choose(self, name: str, type: QueueType | None) -> None:  # noqa: A002 -- the word of the API
        """Add a queue or a family with the chosen type, if any. An invalid value raises a `UsageError`."""
        if type not in ("quorum", "plain-quorum", "classic", None):
            raise BadOption(f"Queue type {type!r}: must be 'quorum', 'plain-quorum' or 'classic'.")
        if isinstance(name, str) and is_family(name):
            self._chosen[check_family(name)] = type or self._chosen.get(name, "quorum")
            self.families |= {name}
            self._undeclared.add(name)
            return
        check_queue_name(name)
        if type is not None:
            self._chosen[name] = type
        self._add(name)

    def all(self) -> list[Queue]:
        """Return all queues and families with their types."""
        types: dict[str, QueueType] = dict.fromkeys(self._names, "classic")
        of_families: dict[str, QueueType] = {
            name: self._chosen[family] for name in types if (family := family_of(name, self.families))
        }
        types |= self._of_tasks | of_families | self._of_consumers | self._chosen
        return [Queue(name=name, type=kind) for name, kind in types.items()]

    def check(self, messages: Sequence[Message]) -> None:
        """Raise `UnknownQueue` if a message is for a queue that the app does not name."""
        for message in messages:
            if message.queue not in self._names and not self.accepts(message.queue):
                known = ", ".join(sorted(self._names | self.families)) or "none"
                raise UnknownQueue(
                    f"Queue {message.queue!r} is not declared in this app (its queues: {known}). "
                    f"Declare it with app.queue({message.queue!r})."
                )

    @property
    def is_declared(self) -> bool:
        """Whether all queues are declared in the broker."""
        return not self._undeclared

    def declare(self, broker: Broker) -> None:
        """Declare the queues that are not declared yet."""
        names = frozenset(self._undeclared)
        broker.declare([queue for queue in self.all() if queue.name in names])
        self._undeclared -= names

    def forget(self) -> None:
        """Mark all queues as undeclared, for a new broker."""
        self._undeclared = self._names | self.families

    def _add(self, name: str) -> None:
        self._names.add(name)
        self._undeclared.add(name)
