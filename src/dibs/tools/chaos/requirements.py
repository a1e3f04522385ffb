"""Refuses `dibs chaos` on other systems than Linux, where its other modules cannot be imported."""

from __future__ import annotations

import sys

from dibs.errors import UsageError


def require_linux() -> None:
    """Raise `UsageError` on any other system."""
    if sys.platform != "linux":
        raise UsageError("dibs chaos needs Linux, so run it in a container, or try dibs demo.")
