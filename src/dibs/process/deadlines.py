"""Carries a call's own `timeout=` to the places that wait for the broker, which otherwise use `handover_timeout`.

    within(1.0, read)  # the public call
    lock.acquire(timeout=limited(30.0))  # far below it

A deadline only ends waits for a broker that does not answer. So `timeout=0` can still connect and read.
"""

import math
import threading
import time
from collections.abc import Callable
from contextvars import ContextVar, copy_context

#: Seconds that the broker has for each answer, however near the deadline is.
_ANSWER = 2.0
#: The same for a wait during which the broker keeps answering.
_MANY_ANSWERS = 10.0

#: A thread and its monotonic deadline. A background thread may inherit the context, and must not inherit that.
_DEADLINE = ContextVar[tuple[int, float]]("dibs_deadline", default=(0, math.inf))


def within[T](timeout: float | None, call: Callable[[], T]) -> T:
    """Make a call whose waits for the broker end after `timeout` seconds. None sets no deadline."""
    if timeout is None:
        return call()
    context = copy_context()  # an interruption could skip a reset
    context.run(_DEADLINE.set, (threading.get_ident(), time.monotonic() + min(timeout, _left())))
    return context.run(call)


def limited(timeout: float) -> float:
    """Return how long to wait for one answer: `timeout`, or less if the call has a deadline."""
    return timeout if timeout <= _ANSWER else min(timeout, max(_left(), _ANSWER))


def remaining(timeout: float) -> float:
    """Do as `limited` for a wait that adds the time for an answer itself."""
    return min(timeout, max(_left(), 0.0))


def wait_while_answered(wait: Callable[[float], bool], timeout: float, progress: Callable[[], object]) -> bool:
    """Wait for something that takes many answers, and return whether it came. Each answer changes `progress`."""
    left = min(timeout, max(_left(), _MANY_ANSWERS))
    while True:
        seen, step = progress(), limited(left)
        if wait(step):
            return True
        left -= step
        if left <= 0 or progress() == seen:
            return False


def _left() -> float:
    thread, deadline = _DEADLINE.get()
    return deadline - time.monotonic() if thread and thread == threading.get_ident() else math.inf
