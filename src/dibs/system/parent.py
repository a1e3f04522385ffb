"""A child's side of the link to its parent. `children.py` is the other side."""

import ctypes
import os
import signal
import socket
import sys
lazy import subprocess

from dibs.system.processes import GUARDIAN

#: From linux/prctl.h.
_PR_SET_PDEATHSIG = 1
_CLOSE_ON_EXEC = getattr(socket, "MSG_CMSG_CLOEXEC", 0)
#: Leaves a shell behind that kills its own process group at the end of its input. A thread could not do that while C
#: code holds the interpreter lock. The shell is an orphan, so a task that waits for all its children does not hang.
_GUARD = "trap '' HUP INT QUIT TERM; exec 3<&0; (read -r _ <&3; kill -s KILL 0) &"


def die_with_parent() -> None:
    """Make the child of a `ProcessGroup` die when the thread that started it ends, or at least with that process.

    On Windows, the job object does that already.
    """
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    elif sys.platform != "win32" and os.getpgrp() == os.getpid():  # another's group must never be killed
        with open(os.devnull, "r+b") as nothing:  # noqa: PTH123
            command = ["/bin/sh", "-c", _GUARD, GUARDIAN]
            subprocess.run(command, stdout=nothing, stderr=nothing, cwd="/", env={}, check=True)
            os.dup2(nothing.fileno(), 0)  # it was the group's lifeline


def claim_socket(number: int) -> int:
    """Return the descriptor of the inherited socket that has this number in the parent."""
    if sys.platform == "win32":
        with open(0, "rb", closefd=False) as shared:
            number = socket.fromshare(shared.read()).detach()
    return number


def receive_descriptors(channel: socket.socket, most_bytes: int, most_descriptors: int) -> tuple[bytes, list[int]]:
    """Receive bytes, and the descriptors that `ProcessGroup.send_descriptors` sent with them.

    A program that another thread starts meanwhile does not inherit them. On Windows, they are open but not returned.
    """
    descriptors: list[int] = []
    if sys.platform == "win32":
        data = channel.recv(most_bytes)
    else:
        data, descriptors, _, _ = socket.recv_fds(channel, most_bytes, most_descriptors, _CLOSE_ON_EXEC)
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    return data, descriptors
