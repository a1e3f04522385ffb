"""Makes a server on loopback seem distant, with a TCP proxy that delays all that the server sends.

The proxy shares the cores with the fleet that it measures. So unlike `tests.support.proxy`, it has no event loop and
no faults. A client that stops reading holds up the others.
"""

import selectors
import socket
import threading
import time
from collections import deque
from contextlib import suppress
from typing import cast
from urllib.parse import urlsplit

_LOOPBACK = "127.0.0.1"
_PIECE_BYTES = 64 * 1024
#: Seconds until an idle proxy notices `close`, and until it drops a connection that does not read.
_IDLE, _STUCK = 0.1, 30.0


class Distance:
    """The proxy, on a thread of its own. Each round trip to `url` takes at least `seconds` longer."""

    def __init__(self, server_url: str, seconds: float) -> None:
        self._seconds, self._port = seconds, cast("int", urlsplit(server_url).port)
        self._listener = socket.create_server((_LOOPBACK, 0), backlog=1024)
        self.url = server_url.replace(f":{self._port}", f":{self._listener.getsockname()[1]}")
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._listener, selectors.EVENT_READ)
        #: The other socket of each connection, in both directions.
        self._peers: dict[socket.socket, socket.socket] = {}
        #: When each piece is due, and its client. An empty piece is the end of the connection.
        self._travelling: deque[tuple[float, socket.socket, bytes]] = deque()
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="distance", daemon=True)
        self._thread.start()

    @property
    def connections(self) -> int:
        """How many are open."""
        return len(self._peers) // 2

    def close(self) -> None:
        """End the proxy and its connections."""
        self._is_closed = True
        self._thread.join(_STUCK)
        self._selector.close()
        for each in (self._listener, *self._peers):
            each.close()

    def _run(self) -> None:
        while not self._is_closed:
            wait = self._travelling[0][0] - time.monotonic() if self._travelling else _IDLE
            for key, _ in self._selector.select(wait):
                if key.fileobj is self._listener:
                    self._accept()
                elif key.fileobj in self._peers:
                    self._read(cast("socket.socket", key.fileobj), is_server=key.data)
            while self._travelling and self._travelling[0][0] <= time.monotonic():
                _, client, piece = self._travelling.popleft()
                self._deliver(client, piece)

    def _accept(self) -> None:
        client, _ = self._listener.accept()
        server = socket.create_connection((_LOOPBACK, self._port))
        self._peers |= {client: server, server: client}
        for each in (client, server):
            each.settimeout(_STUCK)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._selector.register(each, selectors.EVENT_READ, each is server)

    def _read(self, sender: socket.socket, *, is_server: bool) -> None:
        piece = b""
        with suppress(OSError):  # a reset is an end too
            piece = sender.recv(_PIECE_BYTES)
        if not piece:
            self._selector.unregister(sender)
        if is_server:
            self._travelling.append((time.monotonic() + self._seconds, self._peers[sender], piece))
        else:
            self._deliver(self._peers[sender], piece)

    def _deliver(self, receiver: socket.socket, piece: bytes) -> None:
        """Send a piece, or end the connection if it is empty or cannot be sent."""
        if receiver not in self._peers:
            return
        if piece:
            with suppress(OSError):
                receiver.sendall(piece)
                return
        for each in (receiver, self._peers[receiver]):
            with suppress(KeyError):
                self._selector.unregister(each)
            del self._peers[each]
            each.close()
