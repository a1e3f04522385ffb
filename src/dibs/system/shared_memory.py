"""Memory that a process shares with another by passing a descriptor. Only Linux has it."""

from __future__ import annotations

import os
import sys


def create(size: int) -> int | None:
    """Return the descriptor of this many zero bytes, for `mmap`. None if the system lacks or refuses such memory."""
    descriptor = None
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        try:
            descriptor = os.memfd_create("dibs")
            os.posix_fallocate(descriptor, 0, size)
        except OSError:
            if descriptor is not None:
                os.close(descriptor)
            descriptor = None
    return descriptor
