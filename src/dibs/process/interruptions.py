"""Cleans up after an exception that can arrive at any line: Ctrl-C, a time limit, or a signal handler's own.

    with ensuring(release):  # where `finally: release()` could itself be interrupted
        acquire()

`with lock:` on a lock of `threading` needs none of this. It is assumed that a call is interrupted only once.
The paths of every job save its five calls: they clean up in `finally`, and again in an outer `except BaseException`.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def ensuring(clean_up: Callable[[], object]) -> Iterator[None]:
    """Call `clean_up` after the block, and again if it is interrupted. It must be safe to call in any state."""
    try:
        yield
    finally:
        try:
            clean_up()
        except BaseException:
            clean_up()
            raise


def release_frames(error: BaseException) -> None:
    """Drop the variables of dibs' frames in a traceback, which the program may keep for long.

    This ends the blocks that were interrupted inside `contextlib`, and the reads of cursors.
    """
    frames, entry = [], error.__traceback__
    while entry is not None:
        frames.append(entry.tb_frame)
        entry = entry.tb_next
    for frame in reversed(frames):
        if frame.f_globals.get("__name__", "").startswith(("dibs.", "contextlib")):
            try:
                frame.clear()
            except RuntimeError:  # it is still running
                continue
