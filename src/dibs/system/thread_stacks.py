"""Reads the stacks of other threads, which may return or end at any moment."""

import sys
from types import FrameType


def innermost_frames() -> dict[int, FrameType]:
    """Return the running frame of each thread, by the thread's id."""
    return sys._current_frames()  # noqa: SLF001 -- documented


def calls(top: FrameType | None) -> list[FrameType]:
    """Return a frame and its callers, the outermost first."""
    frames = []
    while top is not None:
        frames.append(top)
        top = top.f_back
    return frames[::-1]
