"""Memory that a process shares with another by passing a descriptor. Only Linux has it."""

import os
import sys
from contextlib import suppress


def create(size: int) -> int | None:
    """Return the descriptor of this many zero bytes, for `mmap`. None if the system lacks or refuses such memory."""
    descriptor = None
    if sys.platform == "linux" and hasattr(os, "O_TMPFILE"):
        try:
            if hasattr(os, "memfd_create") and not _may_have_filter():
                descriptor = os.memfd_create("dibs")
            else:  # also for a Python that was built for an old glibc, such as conda's
                descriptor = os.open("/dev/shm", os.O_TMPFILE | os.O_RDWR, 0o600)  # noqa: S108 -- it has no name
            os.posix_fallocate(descriptor, 0, size)
        except OSError:
            if descriptor is not None:
                os.close(descriptor)
            descriptor = None
    return descriptor


def _may_have_filter() -> bool:
    """Tell whether system calls may be filtered. `SystemCallFilter=~memfd_create` of systemd kills the caller."""
    with suppress(OSError), open("/proc/self/status", "rb") as status:  # noqa: PTH123 -- pathlib is slow to import
        return b"Seccomp:\t2\n" in status
    return True
