"""Files on Windows, where an open file cannot be removed unless every opener allowed that."""

import msvcrt
import os
import sys
from ctypes.wintypes import DWORD, HANDLE, LPCWSTR, LPVOID
from pathlib import Path

assert sys.platform == "win32"

from dibs.system.windows import declare, last_error  # noqa: E402

#: What other opens may do meanwhile.
SHARE_READ, SHARE_WRITE, SHARE_DELETE = 1, 2, 4

_READ_AND_WRITE = 0xC0000000
_OPEN_EXISTING = 3
_INVALID = HANDLE(-1).value
_create_file = declare("CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)

sync = os.fsync


def open_sharing(path: Path | str, sharing: int) -> int:
    """Open an existing file for reading and writing, and return its descriptor."""
    handle = _create_file(str(path), _READ_AND_WRITE, sharing, None, _OPEN_EXISTING, 0, None)
    if handle == _INVALID:
        error = last_error()
        error.filename = str(path)
        raise error
    return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)


def open_for_sync(path: Path | str) -> int:
    """Open an existing file for writing, which a sync needs here. It can still be removed."""
    return open_sharing(path, SHARE_READ | SHARE_WRITE | SHARE_DELETE)


def read_at(descriptor: int, count: int, offset: int, /) -> bytes:
    """Do as `os.pread`, for one thread at a time."""
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    try:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, count)
    finally:
        os.lseek(descriptor, position, os.SEEK_SET)


def write_at(descriptor: int, data: bytes, offset: int, /) -> int:
    """Do as `os.pwrite`, for one thread at a time."""
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    try:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)
    finally:
        os.lseek(descriptor, position, os.SEEK_SET)


def give_away(descriptor: int, like: Path) -> None:
    """Do nothing: a new file gets the access list of its directory."""


def give_away_directory(path: Path, like: Path) -> None:
    """Do nothing, as `give_away`."""
