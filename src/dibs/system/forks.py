"""Fork handlers. On a system without `fork`, they are never called."""

from __future__ import annotations

import os
from collections.abc import Callable


def at_fork(**handlers: Callable[[], object]) -> None:
    """Register handlers for all later forks: `before`, `after_in_parent` or `after_in_child`. None can be removed."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(**handlers)
