"""The messages between a host and its embedded supervisor. They use a socket, because the URL may hold a password.

The host sends a `Launch` and the supervisor answers with a `Startup`, each as one line of JSON. Later the host sends
`STOP` for a graceful shutdown, or closes its end to have running jobs requeued at once.
"""

from __future__ import annotations

from typing import Any

import msgspec

STOP = b"."


class Launch(msgspec.Struct, frozen=True):
    """The worker that the host wants."""

    host_pid: int
    #: The fields of `WorkerOptions`. The supervisor validates them.
    options: dict[str, Any]
    #: The host's tasks and hooks, which the executors must also have.
    tasks: tuple[str, ...]
    hooks: tuple[str, ...]


class Startup(msgspec.Struct, frozen=True):
    """The result of the worker's start."""

    #: The name of a class in `dibs.errors`, or None if the worker is ready.
    error: str | None = None
    message: str = ""


def encode(message: Launch | Startup) -> bytes:
    """Return the line for a message."""
    return msgspec.json.encode(message) + b"\n"
