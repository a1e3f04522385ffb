"""Keeps a job's context from the threads that the job starts, also where Python would pass it on.

A pool's thread goes on to work for other jobs. Once it runs, an inherited context looks like one that was passed on
purpose, so only its start can tell them apart.
"""

import functools
import sys
import threading
from contextvars import Context

from dibs.current import RUNNING


@functools.cache
def stop_inheritance() -> None:
    """Give each thread that a job starts an empty context, unless it has its own, as Python does by default."""
    if not sys.flags.thread_inherit_context:
        return
    original = threading.Thread.start

    @functools.wraps(original)
    def start(thread: threading.Thread) -> None:
        if RUNNING.get(None) is not None and vars(thread).get("_context") is None:
            vars(thread)["_context"] = Context()
        original(thread)

    setattr(threading.Thread, "start", start)  # noqa: B010 -- type checkers refuse the assignment
