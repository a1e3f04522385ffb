"""Makes Python's fork wait for code that it must not interrupt. Any number of threads may run such code at once.

    with delaying_forks():
        connection.execute(query)

A mutex that a thread holds in a C library during a fork, as in SQLite, stays locked in the child for ever. So
does the lock of a module that is being imported, so a fork also waits for dibs' own late imports.
"""

import logging  # noqa: F401 -- so its handler runs later. It takes a lock that the awaited threads need.
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from types import FrameType

from dibs.system.blocking import release_if_held
from dibs.system.forks import PerProcess, at_fork
from dibs.system.thread_stacks import calls, innermost_frames

#: The most seconds that a fork waits.
_TIMEOUT = 10.0
_POLL = 0.001
#: The functions of importlib that an import calls.
_IMPORTS = {"_find_and_load", "_handle_fromlist"}

#: Held during a fork, so that no thread enters.
_entry = PerProcess(threading.RLock)
#: The threads that are inside.
_inside = PerProcess(set[int])


@contextmanager
def delaying_forks() -> Iterator[None]:
    """Keep other threads from forking until the block ends."""
    inside, thread = _inside.get(), threading.get_ident()
    is_nested = thread in inside
    try:
        if not is_nested:
            with _entry.get():
                inside.add(thread)
        yield
    finally:
        if not is_nested:
            inside.discard(thread)


def _wait_for_others() -> None:
    _entry.get().acquire()
    deadline = time.monotonic() + _TIMEOUT
    while _must_wait() and time.monotonic() < deadline:
        time.sleep(_POLL)


def _must_wait() -> bool:
    frames = innermost_frames()
    frames.pop(threading.get_ident(), None)
    return bool(_inside.get() - {threading.get_ident()}) or any(map(_is_importing, frames.values()))


def _is_importing(top: FrameType) -> bool:
    return any(
        frame.f_code.co_name in _IMPORTS
        # The program's own frame is the caller for a lazy name such as `dibs.Control`.
        and (_is_ours(caller.f_globals.get("__name__")) or _is_ours(frame.f_locals.get("name")))
        for caller, frame in pairwise(calls(top))
    )


def _is_ours(module: object) -> bool:
    return isinstance(module, str) and module.partition(".")[0] == "dibs"


at_fork(before=_wait_for_others, after_in_parent=lambda: release_if_held(_entry.get()))
