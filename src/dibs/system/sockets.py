"""Sockets that behave alike on every system."""

import sys
from collections.abc import Callable
lazy import socket

#: The value for `allow_reuse_address`. On Windows, the option would let two servers listen on one port, and a
#: restarted server does not need it.
REUSE_ADDRESS = sys.platform != "win32"
#: Seconds until a refused connection fails. Windows tries three times, and `localhost` has two addresses to try.
REFUSAL_DELAY = 2.5 if sys.platform == "win32" else 0.0


def connected_pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected sockets that send small messages at once."""
    ends = socket.socketpair()
    if sys.platform == "win32":  # they use TCP there
        for end in ends:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return ends


def send_socket(channel: socket.socket, end: socket.socket, pid: int, wrap: Callable[[bytes], bytearray]) -> None:
    """Send a copy of a socket to the process `pid`. `wrap` returns a short message with the bytes for `open_sent`."""
    if sys.platform == "win32":
        channel.sendall(wrap(end.share(pid)))
    else:
        socket.send_fds(channel, [wrap(b"")], [end.fileno()])


def open_sent(shared: bytes, descriptors: list[int]) -> socket.socket:
    """Return the socket from `send_socket`. It is taken from the descriptors that came with the message."""
    if sys.platform == "win32":
        sent = socket.fromshare(shared)
    else:
        sent = socket.socket(fileno=descriptors.pop())
    return sent
