"""The Windows side of each subject, and the means to call the Windows API. It can be imported only on Windows.

Each module asserts the platform before it imports from dibs, so that type checkers skip it for other systems.
"""

import ctypes
import sys
from collections.abc import Callable
from typing import Any

assert sys.platform == "win32"

# Not `ctypes.windll`, which shares its declarations with the user's program.
_KERNEL = ctypes.WinDLL("kernel32", use_last_error=True)


def declare(name: str, result: Any, *parameters: Any) -> Callable[..., Any]:
    """Return a function of kernel32 with these ctypes types. Other threads run during its calls."""
    function = _KERNEL[name]
    function.restype, function.argtypes = result, parameters
    return function


def last_error() -> OSError:
    """Return the error of this thread's last call of a declared function. Its `winerror` is the code."""
    return ctypes.WinError(ctypes.get_last_error())
