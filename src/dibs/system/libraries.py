"""Finds a function of a C library that this process has loaded, for which its Python package has no wrapper."""

import ctypes
from collections.abc import Iterable
from contextlib import suppress
from typing import Any


def find_function(name: str, files: Iterable[object]) -> Any:
    """Return the `ctypes` function from the first of these files that has it, or None.

    Linux and macOS also search the libraries that a file depends on. Windows does not.
    """
    for file in files:
        with suppress(OSError, AttributeError):
            return getattr(ctypes.CDLL(str(file)), name)
    return None
