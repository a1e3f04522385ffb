"""The identities of this machine, of its current boot, and of this process's user and parent."""

from __future__ import annotations

import os


def host_name() -> str:
    """Return the same as `socket.gethostname`, without the cost of importing `socket`."""
    return os.uname().nodename


def boot_id() -> str:
    """Return a text that changes when the machine restarts, or "" if it is unknown."""
    try:
        with open("/proc/sys/kernel/random/boot_id") as file:  # noqa: PTH123 -- pathlib takes 5 ms to import
            return file.read().strip()
    except OSError:
        return ""


def user_id() -> int:
    """Return the user whose permissions this process has. Root is 0."""
    return os.geteuid()


def parent_pid() -> int:
    """Return the pid of this process's parent. It changes when the parent dies."""
    return os.getppid()
