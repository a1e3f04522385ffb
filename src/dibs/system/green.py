"""Recognizes gevent and eventlet, whose threads are greenlets. A wait inside C stops all of them."""

from __future__ import annotations

import threading
from types import BuiltinFunctionType

#: Seconds between two attempts of a greenlet that must not wait inside C.
POLL = 0.002


def has_green_threads() -> bool:
    """Return whether `threading.Thread` starts a greenlet, which runs only while the others wait."""
    return not isinstance(threading.get_ident, BuiltinFunctionType)
