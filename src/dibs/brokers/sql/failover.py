"""Repeats a step whose connection has ended, or whose server no longer takes writes, on a new connection.

A step borrows its session itself. It has as long as an enqueue, which has its own loop, because it can find out by
the jobs' ids whether a commit took place.
"""

import functools
import math
import time
from collections.abc import Callable

from dibs.errors import BrokerUnavailable
from dibs.process.deadlines import limited, within

#: Seconds before each attempt after the second.
_PAUSE = 0.1


class Disconnected(BrokerUnavailable):
    """A session has ended."""

    #: A commit was sent and not answered.
    is_uncertain = False
    #: For how many seconds the step may be repeated. The session's lender sets it if a new connection may help.
    patience = 0.0


def repeatable[**P, T](step: Callable[P, T]) -> Callable[P, T]:
    """Mark a step that only reads, or has the same effect and the same answer when it runs twice."""
    return _repeating(step, is_idempotent=True)


def at_most_once[**P, T](step: Callable[P, T]) -> Callable[P, T]:
    """Mark a step that ends with its only commit. It is repeated only if it has certainly not committed."""
    return _repeating(step, is_idempotent=False)


def _repeating[**P, T](step: Callable[P, T], *, is_idempotent: bool) -> Callable[P, T]:
    @functools.wraps(step)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        began, longest, pause = time.monotonic(), limited(math.inf), 0.0
        left: float | None = None
        while True:
            try:
                return within(left, functools.partial(step, *args, **kwargs))
            except Disconnected as error:
                if error.is_uncertain and not is_idempotent:
                    raise BrokerUnavailable(
                        f"{error} The change may or may not be stored. Check that before you repeat it."
                    ) from error
                left = began + min(error.patience, longest) - time.monotonic()
                if left <= 0:
                    raise
            time.sleep(pause)
            pause = _PAUSE

    return call
