"""`Reconciler` for PostgreSQL. The consumer's thread runs the shared one, and this passes its batches on."""

import math
from collections import deque
from collections.abc import Callable, Sequence

from dibs.brokers.reconciling import Standing
from dibs.brokers.sql.consumer.consumer import SqlConsumer
from dibs.brokers.sql.reconciling.reconciler import SqlReconciler
from dibs.model.message import Message
from dibs.schedules.registrations import Registration

_UNKNOWN = Standing()


class PostgresReconciler:
    """See `Reconciler`. `post` gives the thread a turn, and waits for it unless the thread is in the background."""

    def __init__(self, member: Registration, post: Callable[[], object]) -> None:
        self._post = post
        #: Written by the caller. None after `close`.
        self._registration: Registration | None = member
        #: Each has at most one batch.
        self._taken: deque[Sequence[Message]] = deque()
        self._revised: deque[Sequence[Message]] = deque()
        # Written by the thread.
        self._consumer: SqlConsumer | None = None
        self._shared: SqlReconciler | None = None
        self._applied: Registration | None = None
        self._is_lent = False
        self._announced: object = None

    # For the caller

    @property
    def standing(self) -> Standing:
        return _UNKNOWN if self._shared is None else self._shared.standing

    @property
    def is_caught_up(self) -> bool:
        return self._applied is self._registration and self._shared is not None and self._shared.is_caught_up

    def update(self, member: Registration) -> None:
        self._registration = member
        self._post()

    def take(self) -> Sequence[Message]:
        return self._taken.popleft() if self._taken else ()

    def store(self, revised: Sequence[Message]) -> None:
        self._revised.append(revised)
        self._post()

    def close(self) -> None:
        if self._registration is not None:
            self._registration = None
            self._post()

    # For the thread

    @property
    def has_begun(self) -> bool:
        """Whether the consumer has the shared reconciler. No claim may come before that."""
        return self._shared is not None or self._registration is None

    def timeout(self) -> float:
        """Return the seconds until the next `run`."""
        return math.inf if self._shared is None or self._is_lent else self._shared.timeout()

    def run(self, consumer: SqlConsumer, store_tasks: Callable[[Registration], None]) -> bool:
        """Do one step with the consumer of the present connection. Tell whether the caller has news."""
        member = self._registration
        if member is None:
            if self._shared is not None:
                self._shared.close()
            return False
        if member is not self._applied or consumer is not self._consumer:
            store_tasks(member)
        if self._shared is None or consumer is not self._consumer:
            self._shared, self._consumer = consumer.reconcile(member), consumer
        elif member is not self._applied:
            self._shared.update(member)
        self._applied = member
        self._shared.join()
        if self._revised:
            self._is_lent = False
            self._shared.store(self._revised.popleft())
        batch = () if self._is_lent else self._shared.take()
        if batch:
            self._is_lent = True
            self._taken.append(batch)
        before, self._announced = self._announced, (self._shared.standing, self._shared.is_caught_up)
        return bool(batch) or self._announced != before
