"""The sockets to PostgreSQL that a forked child must drop. Its copies would keep the locks of a dead parent."""

from __future__ import annotations

import os
import weakref
from typing import Protocol

from dibs.system.forks import at_fork


class OpenSocket(Protocol):
    """A connection, or an unfinished login."""

    is_closed: bool

    def fileno(self) -> int:
        """Return the socket."""
        ...


OPEN: weakref.WeakSet[OpenSocket] = weakref.WeakSet()


def _drop_inherited() -> None:
    """Close the copies without libpq, which would say goodbye to the server and may be in use by another thread."""
    for connection in list(OPEN):
        if not connection.is_closed:
            nowhere = os.open(os.devnull, os.O_RDWR)
            os.dup2(nowhere, connection.fileno(), inheritable=False)
            os.close(nowhere)
            connection.is_closed = True


at_fork(after_in_child=_drop_inherited)
