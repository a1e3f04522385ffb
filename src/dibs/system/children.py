"""Starts, wakes, kills and reaps child processes. `parent.py` is the child's side."""

from __future__ import annotations

import fcntl
import os
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple, NoReturn

from dibs.system.signals import WAKING


class Exit(NamedTuple):
    """How a process ended."""

    #: The exit status, or the negative number of the signal that killed it.
    code: int
    #: Its largest resident set size.
    peak_bytes: int


def start_detached(
    command: Sequence[str],
    descriptors: Sequence[int] = (),
    *,
    output: IO[bytes] | None = None,
    directory: Path | str | None = None,
    environment: Mapping[str, str] | None = None,
) -> subprocess.Popen[bytes]:
    """Start a program that inherits these descriptors. It has no standard input, and Ctrl-C does not reach it."""
    return subprocess.Popen(
        command,
        pass_fds=descriptors,
        start_new_session=True,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        cwd=directory,
        env=environment,
    )


class ProcessGroup:
    """A detached child and the processes that it starts. All are killed when this process dies, even by SIGKILL.

    When one end of a pipe closes, Linux signals the owner of the other end. This process holds both ends, and the
    group owns both. No process has to survive for this to work, the order of closing does not matter, and a later
    group with the same number is safe.
    """

    def __init__(self, command: Sequence[str], descriptors: Sequence[int]) -> None:
        self._lifeline = os.pipe()
        try:
            self._process = start_detached(command, descriptors)
        except OSError:
            self.close()
            raise
        #: The child, which leads the group.
        self.pid = self._process.pid
        if sys.platform == "linux":
            with suppress(OSError):  # some emulations of Linux lack F_SETSIG
                for end in self._lifeline:
                    fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                    fcntl.fcntl(end, fcntl.F_SETOWN, -self.pid)
                    fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)

    def wake(self) -> None:
        """Send `WAKING` to the child."""
        with suppress(ProcessLookupError):
            os.kill(self.pid, WAKING)

    def kill(self) -> bool:
        """Kill the whole group. Return False if not even a zombie is left.

        Call it before `reap`: until then, the child's pid cannot be given to another process.
        """
        try:
            os.killpg(self.pid, signal.SIGKILL)
        except ProcessLookupError:
            return False
        return True

    def has_exited(self, *, is_waiting: bool = False) -> bool:
        """Tell whether the child has exited, or wait until it has. It is not reaped."""
        flags = os.WEXITED | os.WNOWAIT | (0 if is_waiting else os.WNOHANG)
        return os.waitid(os.P_PID, self.pid, flags) is not None

    def reap(self) -> Exit:
        """Wait for the child's exit, and release its pid."""
        _, status, usage = os.wait4(self.pid, 0)
        self._process.returncode = code = os.waitstatus_to_exitcode(status)
        return Exit(code, usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024))

    def close(self) -> None:
        """Close the pipe, which kills any process that is left in the group."""
        for end in self._lifeline:
            os.close(end)


def send_descriptors(channel: socket.socket, data: bytes | bytearray, descriptors: Sequence[int]) -> None:
    """Send a few bytes with copies of these descriptors, for `parent.receive_descriptors`."""
    socket.send_fds(channel, [data], descriptors)


def allow_descriptors(count: int) -> None:
    """Raise this process's limit of open files to `count` if it is lower, as far as that is permitted."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < count:  # "unlimited" may be negative
        with suppress(ValueError, OSError):  # the call that lacks a descriptor then reports the cause
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard if 0 <= hard < count else count, hard))


def reap_orphans(own: Collection[int]) -> None:
    """Reap the dead orphans that this process inherits if it is process 1, as in a container.

    Args:
        own: the pids of children that the caller reaps itself, because it needs their exit status.
    """
    if os.getpid() != 1:
        return
    try:
        while (dead := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and dead.si_pid not in own:
            os.waitpid(dead.si_pid, 0)
    except ChildProcessError:
        return  # no child is left


def replace_process(command: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Run a program in place of this one, so that it gets this process's signals and gives its exit status."""
    os.execve(command[0], list(command), environment)  # noqa: S606
