"""Sockets that behave alike on every system."""

from __future__ import annotations

import socket
import sys

#: The value for `allow_reuse_address`. On Windows, the option would let two servers listen on one port, and a
#: restarted server does not need it.
REUSE_ADDRESS = sys.platform != "win32"


def connected_pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected sockets that send small messages at once."""
    ends = socket.socketpair()
    if sys.platform == "win32":  # they use TCP there
        for end in ends:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return ends
