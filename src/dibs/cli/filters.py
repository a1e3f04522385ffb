"""Names in filters: a task may be given by its short name, and a name that matches nothing gets a warning.

An unknown name is not an error: a script may ask for a task that has no jobs yet.
"""

from __future__ import annotations

import sys
from collections.abc import Collection

from dibs.spelling import describe_unknown, full_task_name


def resolve_task(name: str, known: Collection[str]) -> str:
    """Return the full name for `--task`, and warn if it is unknown or ambiguous."""
    full = full_task_name(name, known)
    warn_if_unknown("task", full, known)
    return full


def warn_if_unknown(kind: str, name: str, known: Collection[str]) -> None:
    """Write the nearest known name to standard error, unless `name` itself is known."""
    if name not in known:
        print(f"dibs: {describe_unknown(kind, name, known)}", file=sys.stderr)
