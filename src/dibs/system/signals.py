"""The signals that not every system has, named by their purpose. SIGINT and SIGTERM exist everywhere.

`GROW` and `SHRINK` are None on a system without them.
"""

from __future__ import annotations

import sys
from threading import Thread
from time import monotonic

if sys.platform == "win32":
    from dibs.system.windows import signals as _chosen
else:
    from dibs.system.posix import signals as _chosen

WAKING, HANG_UP, CHILD_EXIT = _chosen.WAKING, _chosen.HANG_UP, _chosen.CHILD_EXIT
GROW: int | None = _chosen.GROW
SHRINK: int | None = _chosen.SHRINK
KILL = _chosen.KILL
#: The longest wait for a lock or a thread that does not delay signal handlers noticeably. None means any.
LONGEST_LOCK_WAIT: float | None = _chosen.LONGEST_LOCK_WAIT
accept = _chosen.accept
wake_thread = _chosen.wake_thread
signal_self = _chosen.signal_self
blocked = _chosen.blocked
is_stop_blocked = _chosen.is_stop_blocked
reset_inherited = _chosen.reset_inherited


def join(thread: Thread, timeout: float | None = None) -> None:
    """Wait as `Thread.join` does. On the main thread, signal handlers run meanwhile."""
    if LONGEST_LOCK_WAIT is None:
        thread.join(timeout)
        return
    began = monotonic()
    while thread.is_alive() and (timeout is None or monotonic() - began < timeout):
        thread.join(LONGEST_LOCK_WAIT)
