"""The mode of a Windows console."""

import ctypes
import msvcrt
import sys
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPDWORD

assert sys.platform == "win32"

from dibs.system.windows import declare  # noqa: E402

#: ENABLE_PROCESSED_OUTPUT and ENABLE_VIRTUAL_TERMINAL_PROCESSING.
_ESCAPES = 0x1 | 0x4

_get_mode = declare("GetConsoleMode", BOOL, HANDLE, LPDWORD)
_set_mode = declare("SetConsoleMode", BOOL, HANDLE, DWORD)


def enable_escapes(descriptor: int) -> bool:
    """Make a console interpret escape sequences. Return False for an old console, and for the device NUL."""
    handle, mode = msvcrt.get_osfhandle(descriptor), DWORD()
    return bool(_get_mode(handle, ctypes.byref(mode)) and _set_mode(handle, mode.value | _ESCAPES))
