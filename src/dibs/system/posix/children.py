"""Child processes on Linux and macOS."""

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
from typing import IO, NoReturn

from dibs.system.processes import Exit
from dibs.system.signals import WAKING

assert sys.platform != "win32"

#: The exit code of a child that was killed.
KILLED = -signal.SIGKILL
#: The argument of `subprocess.Popen` for a process that must outlive its `ProcessGroup`.
OUTLIVING_OPTION = "start_new_session=True"


def start_detached(
    command: Sequence[str],
    inherited: Sequence[socket.socket | int] = (),
    *,
    output: IO[bytes] | None = None,
    directory: Path | str | None = None,
    environment: Mapping[str, str] | None = None,
) -> subprocess.Popen[bytes]:
    """Start a program that inherits these descriptors. It has no standard input, and Ctrl-C does not reach it."""
    return subprocess.Popen(
        command,
        pass_fds=_numbers(inherited),
        start_new_session=True,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        cwd=directory,
        env=environment,
    )


def _numbers(inherited: Sequence[socket.socket | int]) -> list[int]:
    return [each if isinstance(each, int) else each.fileno() for each in inherited]


def ask_to_stop(process: subprocess.Popen[bytes]) -> None:
    """Send SIGTERM to a child, unless it has exited."""
    process.terminate()


class ProcessGroup:
    """A detached child and the processes that it starts. All are killed when this process dies, even by SIGKILL.

    When one end of a pipe closes, Linux signals the owner of the other end. This process holds both ends, and the
    group owns both. No process has to survive for this to work, the order of closing does not matter, and a later
    group with the same number is safe.

    Elsewhere, the child's standard input is that pipe, and `parent.die_with_parent` leaves a guardian at its end.
    """

    def __init__(self, command: Sequence[str], inherited: Sequence[socket.socket | int]) -> None:
        descriptors = _numbers(inherited)
        self._lifeline = os.pipe()
        try:
            source = subprocess.DEVNULL if sys.platform == "linux" else self._lifeline[0]
            process = subprocess.Popen(command, pass_fds=descriptors, start_new_session=True, stdin=source)
        except OSError:
            self.close()
            raise
        self._take_charge(process.pid, process)

    def _take_charge(self, pid: int, process: subprocess.Popen[bytes] | None) -> None:
        self._process = process
        #: The child, which leads the group.
        self.pid = pid
        self._exit: Exit | None = None
        self._is_killed = False
        if sys.platform == "linux":
            with suppress(OSError):  # some emulations of Linux lack F_SETSIG
                for end in self._lifeline:
                    fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                    fcntl.fcntl(end, fcntl.F_SETOWN, -self.pid)
                    fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)

    def send_descriptors(self, channel: socket.socket, data: bytes | bytearray, descriptors: Sequence[int]) -> None:
        """Send a few bytes to the child with copies of these descriptors, for `parent.receive_descriptors`."""
        socket.send_fds(channel, [data], descriptors)

    def wake(self) -> None:
        """Send `WAKING` to the child."""
        with suppress(ProcessLookupError):
            os.kill(self.pid, WAKING)

    def kill(self) -> bool:
        """Kill the whole group. Return False if it is known to be gone.

        Call it before `reap`: until then, the child's pid cannot be given to another process.
        """
        if self._is_killed and self._exit is not None:
            return False  # no guardian reserves the group's number any more
        self._is_killed = True
        try:
            os.killpg(self.pid, signal.SIGKILL)
        except ProcessLookupError, PermissionError:  # the second is the answer of macOS for a group of zombies
            return False
        return True

    def has_exited(self, *, is_waiting: bool = False) -> bool:
        """Tell whether the child has exited, or wait until it has. Its pid stays reserved until `kill`."""
        flags = 0 if is_waiting else os.WNOHANG
        if sys.platform == "linux":
            has_exited = os.waitid(os.P_PID, self.pid, flags | os.WEXITED | os.WNOWAIT) is not None
        else:  # the guardian keeps the group's number in use
            has_exited = self._collect(flags) is not None
        return has_exited

    def reap(self) -> Exit:
        """Wait for the child's exit, and release its pid."""
        ended = self._collect(0)
        assert ended is not None  # the call has waited
        return ended

    def _collect(self, flags: int) -> Exit | None:
        if self._exit is None:
            pid, status, usage = os.wait4(self.pid, flags)
            if pid:
                code = os.waitstatus_to_exitcode(status)
                if self._process is not None:
                    self._process.returncode = code
                self._exit = Exit(code, usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024))
        return self._exit

    def close(self) -> None:
        """Close the pipe, which kills any process that is left in the group."""
        for end in self._lifeline:
            os.close(end)


class AdoptedGroup(ProcessGroup):
    """The group of a child that this process has adopted. See `forking.py`."""

    def __init__(self, pid: int) -> None:
        self._lifeline = os.pipe()
        self._take_charge(pid, None)


def allow_descriptors(count: int) -> None:
    """Raise this process's limit of open files to `count` if it is lower, as far as that is permitted."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < count:  # "unlimited" may be negative
        with suppress(ValueError, OSError):  # the call that lacks a descriptor then reports the cause
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard if 0 <= hard < count else count, hard))


def reap_orphans(own: Collection[int], *, is_adopting: bool = False) -> None:
    """Reap the dead orphans that this process inherits if it is process 1, as in a container.

    Args:
        own: the pids of children that the caller reaps itself, because it needs their exit status.
        is_adopting: whether it inherits them anyway, after `forking.adopt_orphans`.
    """
    if sys.platform == "linux" and (is_adopting or os.getpid() == 1):
        with suppress(ChildProcessError):  # no child is left
            while (dead := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and dead.si_pid not in own:
                os.waitpid(dead.si_pid, 0)


def replace_process(command: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Run a program in place of this one, so that it gets this process's signals and gives its exit status."""
    os.execve(command[0], list(command), environment)  # noqa: S606
