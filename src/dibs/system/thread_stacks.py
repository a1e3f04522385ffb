"""Reads the stacks of other threads, which may return or end at any moment.

Python creates a frame's object when it is first read, and 3.11 may collect garbage in the middle of that. A finalizer
then lets the other thread run and free the frame, and the process crashes. Later versions collect between bytecodes.
"""

from __future__ import annotations

import functools
import gc
import operator
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

_COLLECTS_ANYWHERE = sys.version_info < (3, 12)


def innermost_frames() -> dict[int, FrameType]:
    """Return the running frame of each thread, by the thread's id."""
    frames: dict[int, FrameType] = _without_collection(sys._current_frames)  # noqa: SLF001 -- documented
    return frames


def calls(top: FrameType | None) -> list[FrameType]:
    """Return a frame and its callers, the outermost first."""
    frames = []
    while top is not None:
        frames.append(top)
        top = read_attribute(top, "f_back")
    return frames[::-1]


def read_attribute(target: object, name: str) -> Any:
    """Return an attribute that Python creates on demand, such as `f_locals` or `cr_frame`. None if it is missing."""
    return _without_collection(functools.partial(getattr, target, name, None))


def _without_collection(read: Callable[[], object]) -> Any:
    if not _COLLECTS_ANYWHERE or not gc.isenabled():
        return read()
    # No bytecode runs between these three calls, so no thread, fork or signal handler finds the collector off.
    try:
        _, value, _ = map(operator.call, (gc.disable, read, gc.enable))
    except BaseException:
        gc.enable()
        raise
    return value
