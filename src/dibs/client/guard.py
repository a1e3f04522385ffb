"""The boundary of a public call that uses the broker. An interruption harms only the call that it hits.

A worker holds back a job's time limit and cancel until the call returns. Any other interruption leaves no lock held.
A wait for another job is not guarded as a whole: it uses `wait_until_done`.
"""

import functools
import math
import time
from collections.abc import Callable
from contextlib import suppress
from types import FunctionType
from typing import Any, cast
lazy from concurrent.futures import Future

from dibs.current import watch_here
from dibs.errors import DibsError
from dibs.process.interruptions import release_frames

#: The most seconds of one step of a wait. A worker's interruption is that late at most.
_STEP = 0.25
#: The flag of a coroutine function's code. `inspect`, which names it, is slow to import.
_IS_COROUTINE = 0x80


def guarded[F: Callable[..., Any]](function: F) -> F:
    """Make a function such a boundary."""

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        try:
            watch = watch_here()
            return function(*args, **kwargs) if watch is None else watch.hold_back(function, args, kwargs)
        except BaseException as error:
            if not isinstance(error, DibsError):
                release_frames(error)
            raise

    return cast("F", call)


def guarded_methods[C: type](kind: C) -> C:
    """Guard each public method of a class. Its coroutines must call those in a thread."""
    for name, method in list(vars(kind).items()):
        if isinstance(method, FunctionType) and not (
            name.startswith("_") or method.__code__.co_flags & _IS_COROUTINE
        ):
            setattr(kind, name, guarded(method))
    return kind


def wait_until_done(future: Future[Any], timeout: float | None) -> bool:
    """Wait for a future in short guarded steps. Return whether it was done in time."""
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    while not _is_done(future, max(0, min(deadline - time.monotonic(), _STEP))):
        if time.monotonic() >= deadline:
            return False
    return True


@guarded
def _is_done(future: Future[Any], timeout: float) -> bool:
    with suppress(TimeoutError):  # if it is the future's own error, reading the result raises it again
        future.result(timeout)
    return future.done()
