"""Advice for an app in a module that has the name of one of Python's own."""

from __future__ import annotations

import os
import sys


def advise_renaming(app: str) -> str:
    """Return a sentence to put before a command for this `module:app` or `file.py:app`; "" if the name is free."""
    place = app.rpartition(":")[0]
    name = place.rpartition(os.sep)[2].partition(".")[0]
    if name not in sys.stdlib_module_names:
        return ""
    return f"Python has its own module {name!r}, which can hide yours: rename yours, and use its new name below. "
