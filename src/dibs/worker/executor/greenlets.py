"""Support for apps that patch the standard library with gevent. This module never imports gevent."""

import sys
from _thread import start_new_thread
from queue import SimpleQueue
from typing import Any

# This module is imported before the app, so it has the originals for modules that are imported later.
__all__ = ["SimpleQueue", "find_gevent", "start_new_thread", "suspend_others"]


def find_gevent() -> Any:
    """Return the gevent module if it has patched anything, else None."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if getattr(monkey, "saved", None) else None


def suspend_others(greenlets: set[Any]) -> None:
    """Never resume these greenlets, except the current one. Killing them would run their `finally` blocks."""
    gevent = sys.modules["gevent"]
    others = greenlets - {gevent.getcurrent()}

    def on_switch(*_: object) -> None:
        while gevent.getcurrent() in others:
            gevent.get_hub().switch()

    sys.modules["greenlet"].settrace(on_switch)
