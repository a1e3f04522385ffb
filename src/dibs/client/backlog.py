"""Counts the timeout of an async call from the call, although it first waits for a thread.

Only an outage counts. While the broker answers, a call may wait for a thread for any time.
"""

import time
from collections.abc import Callable

from dibs.errors import BrokerBusy, BrokerUnavailable, HandoverUncertain
from dibs.process.deadlines import within


class _Overdue(BrokerBusy, BrokerUnavailable):
    """The call has not asked the broker, which would have given either error."""


class Backlog:
    """What the async calls of one app have learnt about its broker. Thread-safe."""

    def __init__(self) -> None:
        #: When a call last succeeded, and when one last met an outage, in monotonic time.
        self._answered = self._failed = 0.0

    def from_now[T](self, call: Callable[[], T], timeout: float) -> Callable[[], T]:
        """Return the call for another thread. In an outage it gets only what is left of `timeout`."""
        called = time.monotonic()

        def run() -> T:
            __tracebackhide__ = True
            left = self._left(max(called, self._answered), timeout)
            try:
                result = within(left, call)
            except BrokerBusy, BrokerUnavailable, HandoverUncertain:
                self._failed = time.monotonic()
                raise
            self._answered = time.monotonic()
            return result

        return run

    def _left(self, since: float, timeout: float) -> float | None:
        if self._failed <= since:
            return None
        if (left := since + timeout - time.monotonic()) <= 0:
            raise _Overdue(
                f"This call has waited for {timeout:g} s behind others that found the broker busy or unreachable: "
                "nothing was stored. Try again later."
            )
        return left
