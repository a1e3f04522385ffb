"""Waits for descriptors, and wakes such a wait from another thread.

`poll_for` and `wait_for` wait, and a `Waker` wakes. On Windows they take only sockets.
"""

import sys

from dibs.system.selecting import HasDescriptor

if sys.platform == "win32":
    from dibs.system.selecting import poll_for, wait_for
    from dibs.system.windows.polling import Waker
else:
    from dibs.system.posix.polling import Waker, poll_for, wait_for
    from dibs.system.posix.polling import open_pipe as open_pipe  # noqa: PLC0414 -- exported

__all__ = ["Waker", "is_readable", "poll_for", "wait_for"]


def is_readable(source: HasDescriptor | int, seconds: float | None) -> bool:
    """Tell whether the source becomes readable within this time. None waits without a limit."""
    return bool(poll_for(source).poll(None if seconds is None else seconds * 1000))
