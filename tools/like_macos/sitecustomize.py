"""Make a Linux Python look like one on macOS to dibs. `tools/on macos` puts this folder on PYTHONPATH.

Code in `dibs` and `tests` reads "darwin" in `sys.platform`. Other code reads "linux", so that the standard library
and psutil keep working. Only known differences are imitated: this says nothing about kqueue, APFS or Apple's SQLite.
"""

import ctypes
import errno
import fcntl
import os
import select
import signal
import stat
import sys
from contextlib import suppress
from types import ModuleType

F_FULLFSYNC = 51
MISSING = {
    select: ["epoll"],
    os: ["pipe2", "fdatasync", "sched_getaffinity", "pidfd_open", "eventfd", "memfd_create", "O_PATH", "O_TMPFILE"],
    signal: ["pidfd_send_signal", "sigtimedwait", "sigwaitinfo"],
    fcntl: ["F_SETPIPE_SZ", "F_GETPIPE_SZ", "F_SETSIG"],
}

for module, names in MISSING.items():
    for name in names:
        vars(module).pop(name, None)

import socket  # noqa: E402  # it imports selectors, which must not find epoll

del socket.MSG_CMSG_CLOEXEC


def package_of(frame):
    spec = frame.f_globals.get("__spec__")
    return (spec.name if spec else "").partition(".")[0]


class System(ModuleType):
    def __new__(cls, *arguments):
        """importlib creates each module with `type(sys)`."""
        return ModuleType(*arguments)

    @property
    def platform(self):
        return "darwin" if package_of(sys._getframe(1)) in ("dibs", "tests") else vars(self)["_platform"]

    @platform.setter
    def platform(self, value):
        vars(self)["_platform"] = value


def refuse_proc(path):
    """Hide /proc and /sys from dibs. psutil, the tests and this module still read them."""
    if not isinstance(path, str | os.PathLike) or not f"{path}/".startswith(("/proc/", "/sys/")):
        return
    frame = sys._getframe(2)
    while frame and package_of(frame) not in ("dibs", "psutil", "tests", __name__):
        frame = frame.f_back
    if frame and package_of(frame) == "dibs":
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        refuse_proc(arguments[0])


def checked_stat(path, *, real=os.stat, **options):
    refuse_proc(path)
    return real(path, **options)


def find_symbol(library, name, real=ctypes.CDLL.__getattr__):
    if name == "prctl":
        raise AttributeError(f"dlsym(RTLD_DEFAULT, {name}): symbol not found")
    return real(library, name)


def flock(file, operation, real=fcntl.flock):
    """macOS has no advisory locks on a FIFO."""
    if stat.S_ISFIFO(os.fstat(file if isinstance(file, int) else file.fileno()).st_mode):
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))
    real(file, operation)


def control(file, command, *arguments, real=fcntl.fcntl):
    if command != F_FULLFSYNC:
        return real(file, command, *arguments)
    os.fsync(file)
    return 0


def killpg(group, number, real=os.killpg):
    """macOS answers EPERM if the group has only zombies."""
    states = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            if os.getpgid(int(pid)) == group:
                with open(f"/proc/{pid}/stat") as file:
                    states.add(file.read().rpartition(") ")[2][:1])
    if states == {"Z"}:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
    real(group, number)


def socketpair(*arguments, real=socket.socketpair):
    """A socket pair holds 8 KiB on macOS. Linux doubles the size that is set."""
    ends = real(*arguments)
    for end in ends:
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    return ends


sys._platform = vars(sys).pop("platform")  # specialized bytecode would read it, and skip the property
sys.__class__ = System
os.process_cpu_count = os.cpu_count
sys.addaudithook(audit)
ctypes.CDLL.__getattr__ = find_symbol
os.stat, os.killpg = checked_stat, killpg
fcntl.flock, fcntl.fcntl, fcntl.F_FULLFSYNC = flock, control, F_FULLFSYNC
socket.socketpair = socketpair
