"""Makes Python's fork wait for code that it must not interrupt. Any number of threads may run such code at once.

    with delaying_forks():
        connection.execute(query)

A mutex that a thread holds in a C library during a fork, as in SQLite, stays locked in the child for ever.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from dibs.system.forks import PerProcess, at_fork
from dibs.system.thread_locks import release_if_held

#: The most seconds that a fork waits.
_TIMEOUT = 10.0
_POLL = 0.001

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
    while _inside.get() - {threading.get_ident()} and time.monotonic() < deadline:
        time.sleep(_POLL)


at_fork(before=_wait_for_others, after_in_parent=lambda: release_if_held(_entry.get()))
