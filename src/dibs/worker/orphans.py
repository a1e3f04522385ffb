"""The processes that executors leave behind. A worker that is process 1 of a container inherits and reaps them."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from dibs.text.logformat import one_line


class GroupProcess(NamedTuple):
    """A process of a process group."""

    program: str
    parent: int
    #: In clock ticks since the boot.
    started: int


def ticks_since_boot() -> int:
    """Return the `GroupProcess.started` of a process that starts now."""
    if sys.platform != "linux":
        return 0
    return int(time.clock_gettime(time.CLOCK_BOOTTIME) * os.sysconf("SC_CLK_TCK"))


def find_group(leader: int) -> dict[int, GroupProcess]:
    """Return the other living processes in a process group, by pid. Empty without /proc."""
    found = {}
    with suppress(OSError):
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):  # noqa: PTH208 -- there may be thousands
            with suppress(OSError):  # it has ended meanwhile
                if pid != leader and os.getpgid(pid) == leader:
                    head, _, tail = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(") ")
                    if (fields := tail.split()) and fields[0] != "Z":
                        found[pid] = GroupProcess(one_line(head.partition("(")[2]), int(fields[1]), int(fields[19]))
    return found


def reap_orphans(own: Collection[int]) -> None:
    """Take leave of dead children that nobody here started, if this process is the one that inherits them.

    Args:
        own: process ids of executors, which are seen to elsewhere: how they died matters.
    """
    if os.getpid() != 1:
        return
    try:
        while (dead := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and dead.si_pid not in own:
            os.waitpid(dead.si_pid, 0)
    except ChildProcessError:
        return  # none is left
