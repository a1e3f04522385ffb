"""Keeps costs and further limits from being ignored: it declares those of late tasks.

A broker must know that a limit has costs. Otherwise a job without one does not wait for the cost before it.
"""

from collections.abc import Mapping

from dibs.brokers.contract import Consumer
from dibs.client.gating import Gating
from dibs.model.keys import Declared, latest_terms


class LimitGuard:
    """`gating` has the limits that the worker has declared at its start."""

    def __init__(self, gating: Gating) -> None:
        self._declared = self._wanted = gating.limits

    def add(self, limits: Mapping[str, Declared]) -> None:
        """Note the `Gating.extended_limits` that an executor has after it has loaded a task."""
        if (wanted := latest_terms([*self._wanted.items(), *limits.items()])) != self._wanted:
            self._wanted = wanted

    def poll(self, consumer: Consumer) -> None:
        """Declare new limits. Can raise `BrokerError`."""
        if self._wanted is not self._declared:
            consumer.declare_limits(self._wanted)
            self._declared = self._wanted
