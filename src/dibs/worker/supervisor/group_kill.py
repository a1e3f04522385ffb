"""Makes Linux kill an executor's process group when the supervisor dies, also by SIGKILL.

When one end of a pipe closes, the kernel signals the owner of the other end. The supervisor holds both ends, and the
owner of both is the group. No process has to survive for this to work, and the order of closing does not matter.
"""

from __future__ import annotations

import fcntl
import os
import resource
import signal
import sys
from contextlib import suppress

#: The supervisor's descriptors for one executor: a socket, the pipe of permits and the lifeline.
_PER_EXECUTOR = 5
#: Descriptors for the broker, probes and executors that are being replaced.
_SPARE = 256


class GroupKill:
    """Ties one process group to this process."""

    def __init__(self) -> None:
        self._ends = os.pipe()

    def tie(self, group: int) -> None:
        """Have the group killed when the lifeline closes. A later group with the same number is safe."""
        if sys.platform == "linux":
            with suppress(OSError):  # some emulations of Linux lack F_SETSIG
                for end in self._ends:
                    fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                    fcntl.fcntl(end, fcntl.F_SETOWN, -group)
                    fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)

    def close(self) -> None:
        """Close the pipe, which kills any process that is left in the group."""
        for end in self._ends:
            os.close(end)


def allow_descriptors(executors: int) -> None:
    """Raise the soft limit of open files if it is too low. The usual 1,024 are too few for a large machine."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = executors * _PER_EXECUTOR + _SPARE
    if 0 <= soft < needed:  # "unlimited" may be negative
        with suppress(ValueError, OSError):  # the start of an executor then reports the cause
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard if 0 <= hard < needed else needed, hard))
