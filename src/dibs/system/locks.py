"""File locks, which the kernel releases when their holder dies.

`lock`, `try_lock` and `unlock` are exclusive and belong to an open file: two opens in one process conflict.
`take_presence` opens an existing file with an exclusive lock that processes can share, or returns None if that is
taken. It lasts until the last copy of the descriptor is closed, in any process that inherited or received one.
`hold_read_lock` and `lock_holders` concern locks on byte ranges, which SQLite uses. Those belong to a process.
"""

import os
import sys
from pathlib import Path
from typing import Literal

if sys.platform == "win32":
    from dibs.system.windows.locks import hold_read_lock, lock, take_presence, try_lock, unlock
else:
    from dibs.system.posix.locks import hold_read_lock, lock, take_presence, try_lock, unlock

__all__ = ["hold_read_lock", "lock", "lock_holders", "take_presence", "try_lock", "unlock"]

_LOCKS = Path("/proc/locks")


def lock_holders(path: Path, kind: Literal["READ", "WRITE"], wanted: range) -> list[int]:
    """Return the pid for each lock of this kind on any byte in `wanted`. Empty if the holders are unknown.

    Source: proc(5), /proc/locks: "1: POSIX ADVISORY WRITE 5433 08:01:7864448 128 128". A waiter's line also has "->".
    """
    if sys.platform == "linux":
        try:
            found = path.stat()
            lines = _LOCKS.read_text().splitlines()
        except OSError:
            return []
        file = f"{os.major(found.st_dev):02x}:{os.minor(found.st_dev):02x}:{found.st_ino}"
        pids = []
        for fields in (line.split() for line in lines):
            if len(fields) == 8 and fields[3] == kind and fields[5] == file:
                end = float("inf") if fields[7] == "EOF" else int(fields[7])
                if int(fields[6]) < wanted.stop and wanted.start <= end:
                    pids.append(int(fields[4]))
        return pids
    else:  # noqa: RET505
        return []
