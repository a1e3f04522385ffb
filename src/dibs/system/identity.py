"""The identities of this machine, of its current boot, and of this process's user and parent."""

import os
import sys
lazy import ctypes
lazy import socket


def host_name() -> str:
    """Return the same as `socket.gethostname`, without the cost of importing `socket`."""
    if sys.platform == "win32":
        return socket.gethostname()
    else:  # noqa: RET505
        return os.uname().nodename


def boot_id() -> str:
    """Return a text that changes when the machine restarts, or "" if it is unknown."""
    if sys.platform == "darwin":
        text, size = ctypes.create_string_buffer(64), ctypes.c_size_t(64)
        read = getattr(ctypes.CDLL(None), "sysctlbyname", None)
        if read is not None:
            read(b"kern.bootsessionuuid", text, ctypes.byref(size), None, ctypes.c_size_t(0))
        return text.value.decode()
    elif sys.platform == "win32":  # noqa: RET505
        return ""
    else:
        try:
            with open("/proc/sys/kernel/random/boot_id") as file:  # noqa: PTH123 -- pathlib is slow to import
                return file.read().strip()
        except OSError:
            return ""


def user_id() -> int:
    """Return the user whose permissions this process has. Root is 0. On Windows, all users and owners are 0."""
    if sys.platform == "win32":
        return 0
    else:  # noqa: RET505
        return os.geteuid()


def parent_pid() -> int:
    """Return the pid of this process's parent. It changes when the parent dies."""
    return os.getppid()
