"""Warns an operator whose command has no app, and so reaches every app that shares an SQLite file."""

from __future__ import annotations

from collections.abc import Iterable


def describe_namespaces(queues: Iterable[str]) -> str:
    """Return a warning that names the namespaces of these stored queue names, or "" if none has a dot."""
    names = sorted({queue.partition(".")[0] for queue in queues if "." in queue})
    if not names:
        return ""
    return (
        f"No app is named, so this includes jobs of the namespace{'s' * (len(names) > 1)} {', '.join(names)}. "
        "To reach only one app's jobs, pass --app."
    )
