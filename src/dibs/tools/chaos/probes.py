"""The last jobs of `dibs chaos --limits`, which end only if every key is completely free.

An empty queue does not show that: a key that has lost one of its two places still runs all its jobs.
"""

import time
from collections.abc import Collection
from contextlib import suppress

from msgspec.structs import replace

from dibs.errors import BrokerError
from dibs.model.message import new_id
from dibs.tools.chaos.account import Account
from dibs.tools.chaos.flow_plan import PlannedStep
from dibs.tools.chaos.flow_tasks import prepare_flow
from dibs.tools.chaos.gated_tasks import fill, gated_call_of
from dibs.tools.chaos.plan import LIMIT, PlannedJob
from dibs.tools.chaos.tasks import app


class Probes:
    """One job for each unique or covering key of the planned jobs, and enough jobs to fill each key of the limit."""

    def __init__(self, account: Account, orders: Collection[PlannedJob]) -> None:
        self._account = account
        self._keys = {f"key {order.key}": order.key for order in orders if order.key is not None}
        self._unique = {f"unique key {order.unique_key}": order for order in orders if order.unique_key is not None}
        self._covering = {step.key.name: step.key for order in orders for step in order.flow if step.key is not None}
        #: When they were first due to be enqueued.
        self._since: float | None = None
        self._is_enqueued = False

    @property
    def blocked(self) -> list[str]:
        """The names of the keys whose probes have not ended."""
        if (since := self._since) is None:
            return []
        names = (*self._keys, *self._unique, *self._covering)
        return [name for name in names if self._account.free.get(name, 0.0) < since]

    def run(self) -> bool:
        """Enqueue the probes if that has not been done. Return True if all of them have ended."""
        self._since = self._since or time.monotonic()
        if not self._is_enqueued:
            calls = [fill.prepare(key, place) for key in self._keys.values() for place in range(LIMIT)]
            unique = (gated_call_of(replace(order, seconds=0.0)) for order in self._unique.values())
            covering = [prepare_flow(new_id(), (PlannedStep("quick", key=key),)) for key in self._covering.values()]
            with suppress(BrokerError):  # the broker has not restarted yet
                app.enqueue_many([*calls, *covering, *(task.prepare(*args) for task, args in unique)])
                self._is_enqueued = True
        return not self.blocked
