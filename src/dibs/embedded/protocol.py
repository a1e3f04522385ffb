"""The messages between a host and its embedded supervisor. They use a socket, because the URL may hold a password.

The host sends a `Launch` and the supervisor answers with a `Startup` before and after it connects, each as one line
of JSON. Later the host sends `STOP` or `DETACH`, or closes its end to have running jobs requeued at once.
"""

from typing import Any

import msgspec

#: Shut down gracefully.
STOP = b"."
#: Shut down gracefully, even if the host exits. The supervisor stops writing when a successor can start.
DETACH = b"-"


class Launch(msgspec.Struct, frozen=True):
    """The worker that the host wants."""

    host_pid: int
    #: The fields of `WorkerOptions`. The supervisor validates them.
    options: dict[str, Any]
    #: The host's tasks and hooks, which the executors must also have.
    tasks: tuple[str, ...]
    hooks: tuple[str, ...]

    __repr__ = object.__repr__  # hides the URL


class Startup(msgspec.Struct, frozen=True):
    """The progress or the result of the worker's start. Without any field, the worker is ready."""

    #: The name of a class in `dibs.errors`.
    error: str | None = None
    message: str = ""
    #: The app is imported, and another `Startup` follows.
    is_connecting: bool = False
    #: The error may end without a change to the program or its settings.
    is_outage: bool = False


def encode(message: Launch | Startup) -> bytes:
    """Return the line for a message."""
    return msgspec.json.encode(message) + b"\n"
