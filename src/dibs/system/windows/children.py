"""Child processes on Windows. A job object stands for a process group, and handles for descriptors."""

import ctypes
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from ctypes import c_int64, c_size_t, c_uint64
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID, UINT
from pathlib import Path
from typing import IO, NoReturn

assert sys.platform == "win32"

import _winapi  # noqa: E402
import msvcrt  # noqa: E402

from dibs.system.processes import Exit  # noqa: E402
from dibs.system.windows import declare, last_error  # noqa: E402
from dibs.system.windows.signals import CHILD_EXIT, WAKING, deliver, send  # noqa: E402

KILLED = 1
OUTLIVING_OPTION = "creationflags=subprocess.CREATE_BREAKAWAY_FROM_JOB"

#: From winnt.h.
_EXTENDED_LIMIT_INFORMATION, _BREAKAWAY_OK, _KILL_ON_JOB_CLOSE = 9, 0x800, 0x2000
#: Without it, a crashed process stays alive behind an error dialog, and keeps its job.
_DIE_ON_UNHANDLED_EXCEPTION = 0x400
_create_job = declare("CreateJobObjectW", HANDLE, LPVOID, LPCWSTR)
_set_job_information = declare("SetInformationJobObject", BOOL, HANDLE, ctypes.c_int, LPVOID, DWORD)
_assign_to_job = declare("AssignProcessToJobObject", BOOL, HANDLE, HANDLE)
_terminate_job = declare("TerminateJobObject", BOOL, HANDLE, UINT)
_get_memory_counters = declare("K32GetProcessMemoryInfo", BOOL, HANDLE, LPVOID, DWORD)


class _BasicLimits(ctypes.Structure):
    """JOBOBJECT_BASIC_LIMIT_INFORMATION."""

    _fields_ = (
        ("times", c_int64 * 2),
        ("flags", DWORD),
        ("working_set", c_size_t * 2),
        ("processes", DWORD),
        ("affinity", c_size_t),
        ("classes", DWORD * 2),
    )


class _Limits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_ = (("basic", _BasicLimits), ("io", c_uint64 * 6), ("memory", c_size_t * 4))


class _MemoryCounters(ctypes.Structure):
    """PROCESS_MEMORY_COUNTERS."""

    _fields_ = (("size", DWORD), ("faults", DWORD), ("peak_bytes", c_size_t), ("others", c_size_t * 7))


def start_detached(
    command: Sequence[str],
    inherited: Sequence[socket.socket | int] = (),
    *,
    output: IO[bytes] | None = None,
    directory: Path | str | None = None,
    environment: Mapping[str, str] | None = None,
) -> subprocess.Popen[bytes]:
    """Start a program that inherits these. Its standard input has only the socket, and Ctrl-C does not reach it."""
    command, environment = _skip_launcher(command, environment)
    handles = [each for each in inherited if isinstance(each, int)]
    for handle in handles:
        os.set_handle_inheritable(handle, True)
    try:
        process = subprocess.Popen(
            command,
            startupinfo=subprocess.STARTUPINFO(lpAttributeList={"handle_list": handles}),
            creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            cwd=directory,
            env=environment,
        )
    finally:
        for handle in handles:
            os.set_handle_inheritable(handle, False)
    assert process.stdin is not None  # it is a pipe
    with suppress(OSError), process.stdin:  # the child has exited, or will without its socket
        process.stdin.writelines(each.share(process.pid) for each in inherited if not isinstance(each, int))
    return process


def _skip_launcher(
    command: Sequence[str], environment: Mapping[str, str] | None
) -> tuple[Sequence[str], Mapping[str, str] | None]:
    """Start the interpreter itself. A virtual environment's `python.exe` would start it with another pid."""
    interpreter = getattr(sys, "_base_executable", sys.executable)
    if command[0] != sys.executable or interpreter == sys.executable:
        return command, environment
    variables = os.environ if environment is None else environment
    return [interpreter, *command[1:]], {**variables, "__PYVENV_LAUNCHER__": sys.executable}


def ask_to_stop(process: subprocess.Popen[bytes]) -> None:
    """Send SIGTERM. A process that does not accept it is killed, as one without a handler is elsewhere."""
    if process.poll() is None and not send(process.pid, signal.SIGTERM):
        process.kill()


class ProcessGroup:
    """A detached child and the processes that it starts. All are killed when this process dies.

    The child joins the job object just after its start. It must wait for a message before it starts any process.
    """

    def __init__(self, command: Sequence[str], inherited: Sequence[socket.socket | int]) -> None:
        self._process = start_detached(command, inherited)
        self._job = _confine(self._process)
        #: The child, which leads the group.
        self.pid = self._process.pid
        # If the child held the last handle of a socket, its death would reset the connection, and discard the
        # messages that this process has not read yet.
        self._copies = [each.dup() for each in inherited if not isinstance(each, int)]
        threading.Thread(target=self._report_exit, name="dibs-child-watcher", daemon=True).start()

    def _report_exit(self) -> None:
        self._process.wait()
        deliver(CHILD_EXIT)

    def send_descriptors(self, channel: socket.socket, data: bytes | bytearray, descriptors: Sequence[int]) -> None:
        """Send a few bytes, and give the child handles of these files. It cannot close or use them."""
        this, child = _winapi.GetCurrentProcess(), _handle(self._process)
        with suppress(PermissionError):  # it has exited
            for handle in map(msvcrt.get_osfhandle, descriptors):
                _winapi.DuplicateHandle(this, handle, child, 0, False, _winapi.DUPLICATE_SAME_ACCESS)
        channel.send(data)

    def wake(self) -> None:
        """Send `WAKING` to the child."""
        send(self.pid, WAKING)

    def kill(self) -> bool:
        """Kill the whole group. Return False if that failed."""
        return bool(_terminate_job(self._job, KILLED))

    def has_exited(self, *, is_waiting: bool = False) -> bool:
        """Tell whether the child has exited, or wait until it has. It is not reaped."""
        return (self._process.wait() if is_waiting else self._process.poll()) is not None

    def reap(self) -> Exit:
        """Wait for the child's exit."""
        code, counters = self._process.wait(), _MemoryCounters()
        _get_memory_counters(_handle(self._process), ctypes.byref(counters), ctypes.sizeof(counters))
        return Exit(code, counters.peak_bytes)

    def close(self) -> None:
        """Close the job object, which kills any process that is left in the group."""
        _winapi.CloseHandle(self._job)
        for copy in self._copies:
            copy.close()


def _confine(process: subprocess.Popen[bytes]) -> int:
    """Put a process into a new job object, whose processes are killed when the returned handle is closed."""
    limits = _Limits(basic=_BasicLimits(flags=_KILL_ON_JOB_CLOSE | _BREAKAWAY_OK | _DIE_ON_UNHANDLED_EXCEPTION))
    job: int = _create_job(None, None)
    is_confined = (
        job
        and _set_job_information(job, _EXTENDED_LIMIT_INFORMATION, ctypes.byref(limits), ctypes.sizeof(limits))
        and (_assign_to_job(job, _handle(process)) or process.poll() is not None)
    )
    if is_confined:
        return job
    error = last_error()
    process.kill()
    process.wait()
    if job:
        _winapi.CloseHandle(job)
    raise error


def _handle(process: subprocess.Popen[bytes]) -> int:
    return int(vars(process)["_handle"])


def allow_descriptors(count: int) -> None:
    """Do nothing: Windows has no such limit for handles."""


def reap_orphans(own: Collection[int], *, is_adopting: bool = False) -> None:
    """Do nothing: on Windows, no process inherits orphans."""


def replace_process(command: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Run a program that dies with this process, and exit with its status. The console sends Ctrl-C to both."""
    command, variables = _skip_launcher(command, environment)
    for number in (signal.SIGINT, signal.SIGBREAK):
        signal.signal(number, signal.SIG_IGN)  # Windows does not pass this on
    process = subprocess.Popen(command, env=variables, close_fds=False)
    _confine(process)
    os._exit(ctypes.c_int32(process.wait()).value)
