"""What an executor must know when the app has patched the standard library for gevent. Never imports gevent."""

from __future__ import annotations

import sys
import threading
from types import BuiltinFunctionType
from typing import Any


def find_gevent() -> Any:
    """Return the gevent module if it has patched anything, else None."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if getattr(monkey, "saved", None) else None


def has_green_threads() -> bool:
    """Tell whether `threading.Thread` starts a greenlet, which runs only while the others wait."""
    return not isinstance(threading.get_ident, BuiltinFunctionType)
