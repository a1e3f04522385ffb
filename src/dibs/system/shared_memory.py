"""Memory that a process shares with another by passing a descriptor. Only Linux has it."""

from __future__ import annotations

import os
import sys


def create(size: int) -> int | None:
    """Return the descriptor of this many zero bytes, for `mmap`. None if the system lacks or refuses such memory."""
    descriptor = None
    if sys.platform == "linux" and hasattr(os, "O_TMPFILE"):
        try:
            if hasattr(os, "memfd_create"):
                descriptor = os.memfd_create("dibs")
            else:  # a Python that was built for an old glibc, such as conda's
                descriptor = os.open("/dev/shm", os.O_TMPFILE | os.O_RDWR, 0o600)  # noqa: S108 -- it has no name
            os.posix_fallocate(descriptor, 0, size)
        except OSError:
            if descriptor is not None:
                os.close(descriptor)
            descriptor = None
    return descriptor
