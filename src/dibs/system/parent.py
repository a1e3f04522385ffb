"""A child's side of the link to its parent. `children.py` is the other side."""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import sys

#: From linux/prctl.h.
_PR_SET_PDEATHSIG = 1
_CLOSE_ON_EXEC = getattr(socket, "MSG_CMSG_CLOEXEC", 0)


def die_with_parent() -> None:
    """Make the kernel kill this process when the thread that started it ends."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def receive_descriptors(channel: socket.socket, most_bytes: int, most_descriptors: int) -> tuple[bytes, list[int]]:
    """Receive bytes, and the descriptors that `children.send_descriptors` sent with them.

    A program that another thread starts meanwhile does not inherit them.
    """
    data, descriptors, _, _ = socket.recv_fds(channel, most_bytes, most_descriptors, _CLOSE_ON_EXEC)
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    return data, descriptors
