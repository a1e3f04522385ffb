"""File locks on Windows. See `dibs.system.locks`."""

import ctypes
import errno
import msvcrt
import sys
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPVOID
from pathlib import Path

assert sys.platform == "win32"

from dibs.system.windows import declare, last_error  # noqa: E402
from dibs.system.windows.files import SHARE_DELETE, SHARE_READ, open_sharing  # noqa: E402

#: Locked bytes cannot be read, so the lock is on a byte far beyond any content.
_OFFSET = 1 << 30
_AT_ONCE, _EXCLUSIVE = 1, 2
_SHARING_VIOLATION, _LOCK_VIOLATION, _NOT_LOCKED = 32, 33, 158

_lock_file = declare("LockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
_unlock_file = declare("UnlockFile", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD)


class _Overlapped(ctypes.Structure):
    _fields_ = (("status", LPVOID), ("count", LPVOID), ("offset", ctypes.c_uint64), ("event", HANDLE))


def lock(descriptor: int) -> None:
    """Lock a file. The wait has no timeout."""
    if not _lock(descriptor, _EXCLUSIVE):
        raise last_error()


def try_lock(descriptor: int) -> bool:
    """Lock a file. Return False if it is already locked."""
    if _lock(descriptor, _EXCLUSIVE | _AT_ONCE):
        return True
    if ctypes.get_last_error() != _LOCK_VIOLATION:
        raise last_error()
    return False


def _lock(descriptor: int, flags: int) -> bool:
    place = _Overlapped(offset=_OFFSET)
    return bool(_lock_file(msvcrt.get_osfhandle(descriptor), flags, 0, 1, 0, ctypes.byref(place)))


def unlock(descriptor: int) -> None:
    """Release the lock, if it is held."""
    is_done = _unlock_file(msvcrt.get_osfhandle(descriptor), _OFFSET, 0, 1, 0)
    if not is_done and ctypes.get_last_error() not in {_NOT_LOCKED, _LOCK_VIOLATION}:  # Wine gives the second
        raise last_error()


def take_presence(path: Path) -> int | None:
    """Open the file as its only writer. A lock would end with the process that took it."""
    try:
        return open_sharing(path, SHARE_READ | SHARE_DELETE)
    except PermissionError as error:
        if error.winerror != _SHARING_VIOLATION:
            raise
        return None


def hold_read_lock(path: str, first: int, count: int) -> None:  # noqa: ARG001
    """Raise `OSError`. Only a forked child needs this lock."""
    raise OSError(errno.ENOSYS, "Windows has no fork", path)
