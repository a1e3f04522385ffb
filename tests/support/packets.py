"""Real packet loss on one IPv4 socket, without root. Linux only."""

import contextlib
import os
import socket

_IP_MINTTL = 21


@contextlib.contextmanager
def dropped(descriptor):
    """Drop all that arrives for a socket, before TCP can acknowledge it.

    The socket demands a time to live that no packet has. A socket filter would need a capability.
    """
    with socket.socket(fileno=os.dup(descriptor)) as end:
        assert end.family == socket.AF_INET
        end.setsockopt(socket.IPPROTO_IP, _IP_MINTTL, 255)
        try:
            yield
        finally:
            end.setsockopt(socket.IPPROTO_IP, _IP_MINTTL, 0)
