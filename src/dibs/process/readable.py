"""Waits for one readable descriptor."""

from __future__ import annotations

from dibs.system.pollable import HasDescriptor
from dibs.system.polling import poll_for


def is_readable(source: HasDescriptor | int, seconds: float | None) -> bool:
    """Tell whether the source becomes readable within this time. None waits without a limit."""
    return bool(poll_for(source).poll(None if seconds is None else seconds * 1000))
