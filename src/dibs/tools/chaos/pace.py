"""Skips faults of `dibs chaos --limits` and `--flows` that would outpace restarts and takeovers.

Otherwise a slow machine runs nearly all gated jobs after the last fault, which proves little.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from dibs.tools.chaos.account import Account
from dibs.tools.chaos.plan import PlannedJob, order_id

#: The workers that must be up, so that several still compete for the keys after a kill.
_WORKERS = 3
#: Every `_FAULTS` faults require `_JOBS` completed gated jobs. With two faults in a row, some kills hit a takeover.
_FAULTS, _JOBS = 2, 10


class FaultThrottle:
    """Decides for each fault whether it is injected."""

    def __init__(self, account: Account, orders: Mapping[str, PlannedJob]) -> None:
        self._account = account
        self._orders = orders
        #: The number of completed gated jobs at each of the last faults.
        self._done: deque[int] = deque(maxlen=_FAULTS)

    def admit(self, ready_workers: int) -> bool:
        """Return True if a fault may be injected now, and count it if so."""
        orders = (self._orders[order_id(job)] for job in self._account.done)
        done = sum(order.key is not None or bool(order.flow) for order in orders)
        if self._done and (ready_workers < _WORKERS or (len(self._done) == _FAULTS and done < self._done[0] + _JOBS)):
            return False
        self._done.append(done)
        return True
