"""Closes what a program leaves open: when its holder is garbage-collected, or when the process exits.

This is for resources that their own thread keeps alive. They are referenced weakly, so a closed one drops out by
itself, and their `close` must be safe to call twice. A forked child leaves its parent's resources alone.
"""

import atexit
import contextlib
import functools
import os
import sys
import threading
import weakref
from typing import Protocol


class Resource(Protocol):
    """A connection or a file, with the thread that serves it."""

    def close(self) -> None:
        """End the thread and release the descriptors."""
        ...


#: Keeps each reference to a holder, and with it its callback, for as long as the resource exists.
_holders: weakref.WeakKeyDictionary[Resource, weakref.ref[object]] = weakref.WeakKeyDictionary()


def close_with(holder: object, resource: Resource) -> None:
    """Close `resource` after `holder` is garbage-collected. The resource must not refer to its holder."""
    pid, reference = os.getpid(), weakref.ref(resource)

    def on_collected(_: object) -> None:
        orphan = reference()
        if orphan is None or sys.is_finalizing() or os.getpid() != pid:
            return
        # The collector may run on the resource's own thread, or under a lock that `close` needs.
        with contextlib.suppress(RuntimeError):  # without a thread, it stays open until the process exits
            threading.Thread(target=orphan.close, name="dibs-close", daemon=True).start()

    _holders[resource] = weakref.ref(holder, on_collected)


def close_at_exit(resource: Resource) -> None:
    """Close `resource` after the last `atexit` handler, which may still use it. The newest is closed first."""
    _open_in(os.getpid())[resource] = None


@functools.cache
def _open_in(pid: int) -> weakref.WeakKeyDictionary[Resource, None]:
    resources: weakref.WeakKeyDictionary[Resource, None] = weakref.WeakKeyDictionary()
    atexit.register(lambda _: None, _AfterHandlers(pid, resources))
    return resources


class _AfterHandlers:
    """Closes resources when `atexit` drops its handlers' arguments: all handlers have run, and threads still do.

    A handler of our own would run before those registered earlier, and never if another handler registered it.
    """

    def __init__(self, pid: int, resources: weakref.WeakKeyDictionary[Resource, None]) -> None:
        self._pid = pid
        self._resources = resources

    def __del__(self) -> None:
        if sys.is_finalizing() or os.getpid() != self._pid:
            return
        for reference in reversed(self._resources.keyrefs()):
            if (resource := reference()) is not None:
                resource.close()
