"""Keeps costs and further limits from being ignored: it declares those of late tasks, and warns of old workers.

A broker must know that a limit has costs. Otherwise a job without one does not wait for the cost before it.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from dibs.brokers.contract import Consumer
from dibs.brokers.reconciling import Standing
from dibs.client.gating import Gating
from dibs.model.keys import Declared, latest_terms

log = logging.getLogger("dibs.worker")

#: The standing before the workers have been read.
_UNKNOWN = Standing()


class LimitGuard:
    """`gating` has the limits that the worker has declared at its start."""

    def __init__(self, gating: Gating) -> None:
        self._declared = self._wanted = gating.limits
        self._is_needed = bool(gating.extended_limits)
        self._has_warned = False

    def add(self, limits: Mapping[str, Declared]) -> None:
        """Note the `Gating.extended_limits` that an executor has after it has loaded a task."""
        self._is_needed |= bool(limits)
        if (wanted := latest_terms([*self._wanted.items(), *limits.items()])) != self._wanted:
            self._wanted = wanted

    def poll(self, consumer: Consumer, standing: Standing) -> None:
        """Declare new limits, and warn once while old workers run. Can raise `BrokerError`."""
        if not self._is_needed:
            return
        if self._wanted is not self._declared:
            consumer.declare_limits(self._wanted)
            self._declared = self._wanted
        has_old_worker = not standing.all_know_costs and standing != _UNKNOWN
        if has_old_worker and not self._has_warned:
            log.warning(
                "a worker older than dibs 0.5 is running and ignores costs and all but a task's first limit, so a "
                "limit can be exceeded; upgrade it. To find it, run dibs doctor"
            )
        self._has_warned = has_old_worker
